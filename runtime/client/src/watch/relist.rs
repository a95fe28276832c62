//! Decides when a relist may start. After a call of `Guard::request_list`, the relist waits until the server accepts list requests.

use std::sync::Arc;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::sleep;

use super::backoffs::Backoffs;
use super::guard::Guard;
use super::request::current_version;

/// Returns when a list has been requested and the server has responded to a test list of `path` with `limit=1`.
///
/// The test is needed because a relist closes the open watch. An overloaded server throttles lists but keeps serving watches, so closing
/// the watch would leave the cache without updates until a list succeeded.
pub(super) async fn wait_until_due(
    client: kube::Client,
    guard: Arc<Guard>,
    path: String,
    fields: Option<String>,
) {
    guard.list_requested.notified().await;
    let fields = fields.map(|fields| utf8_percent_encode(&fields, NON_ALPHANUMERIC).to_string());
    let mut backoffs = Backoffs::default();
    while let Err(error) = current_version(&client, &path, fields.as_deref()).await {
        let wait = backoffs.after(guard.kind(), &error, true);
        guard.observer().on_failure(guard.kind(), &error, wait);
        sleep(wait).await;
    }
}
