//! A single watch of one object, which lets a periodic task react sooner.

use futures::StreamExt as _;
use kube::api::{WatchEvent, WatchParams};
use kube::{Api, Client};

/// Returns when the cluster-scoped object `name` satisfies `holds`.
///
/// If the watch fails or closes, this never returns. The caller needs a timer of its own, which is also its backoff.
pub async fn until<K>(client: &Client, name: &str, holds: impl Fn(K) -> bool)
where
    K: kube::Resource<DynamicType = ()> + Clone + serde::de::DeserializeOwned + std::fmt::Debug,
{
    let (api, params) =
        (Api::<K>::all(client.clone()), WatchParams::default().fields(&format!("metadata.name={name}")));
    if let Ok(events) = api.watch(&params, "0").await {
        let mut events = std::pin::pin!(events);
        while let Some(Ok(event)) = events.next().await {
            if let WatchEvent::Added(seen) | WatchEvent::Modified(seen) = event
                && holds(seen)
            {
                return;
            }
        }
    }
    std::future::pending::<()>().await;
}
