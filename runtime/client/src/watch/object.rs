//! Watches a single object. This lets a polling task react to a change without waiting for its next poll.

use std::time::Duration;

use futures::StreamExt as _;
use kube::api::{WatchEvent, WatchParams};
use kube::{Api, Client};

/// How long to wait before reopening a watch that has failed or closed.
const REOPEN_DELAY: Duration = Duration::from_secs(3);

/// Returns when the cluster-scoped object `name` satisfies `condition`.
///
/// Failures are retried but not reported. To notice a persistent failure, the caller must also poll the object.
pub async fn until<K>(client: &Client, name: &str, condition: impl Fn(K) -> bool)
where
    K: kube::Resource<DynamicType = ()> + Clone + serde::de::DeserializeOwned + std::fmt::Debug,
{
    let api = Api::<K>::all(client.clone());
    // If bookmarks are enabled, Kubernetes 1.34 treats this watch as a streaming list, which fails on older versions of etcd.
    let params = WatchParams::default().fields(&format!("metadata.name={name}")).disable_bookmarks();
    loop {
        // A watch from version 0 begins with the current state, so no change is missed between two watches.
        if let Ok(events) = api.watch(&params, "0").await {
            let mut events = std::pin::pin!(events);
            while let Some(Ok(event)) = events.next().await {
                if let WatchEvent::Added(seen) | WatchEvent::Modified(seen) = event
                    && condition(seen)
                {
                    return;
                }
            }
        }
        tokio::time::sleep(REOPEN_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use k8s_openapi::api::core::v1::Node;
    use kube::client::Body;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_change_is_seen_after_the_watch_has_failed_and_closed() {
        const ERROR: &str = r#"{"type":"ERROR","object":{"kind":"Status","code":500}}"#;
        const ADDED: &str = r#"{"type":"ADDED","object":{"metadata":{"name":"a"}}}"#;
        let requests = AtomicUsize::new(0);
        let server = tower::service_fn(move |request: http::Request<Body>| {
            assert!(!request.uri().to_string().contains("allowWatchBookmarks"));
            let (code, body) =
                [(503, ""), (200, ERROR), (200, ""), (200, ADDED)][requests.fetch_add(1, Ordering::Relaxed)];
            std::future::ready(
                http::Response::builder().status(code).body(Body::from(body.as_bytes().to_vec())),
            )
        });
        let client = Client::new(server, "default");
        let seen = until(&client, "a", |node: Node| node.metadata.name.as_deref() == Some("a"));
        tokio::time::timeout(Duration::from_mins(1), seen).await.unwrap();
    }
}
