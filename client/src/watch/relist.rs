//! Decides when a list that the consumer has requested replaces the running watch.

use std::sync::Arc;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::sleep;

use super::backoffs::Backoffs;
use super::guard::Guard;
use super::request::current_version;

/// Returns when a list has been requested and the server has responded to a test list of `path` with `limit=1`.
///
/// An overloaded server throttles lists while its watches still work. Closing the watch then would freeze the cache.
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
        guard.observer().failed(guard.kind(), &error, wait);
        sleep(wait).await;
    }
}
