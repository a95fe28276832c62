//! Deletes the objects that a conformance case left on a server, so that the next case can reuse the server.
//!
//! Do not use this on a server that has other users, because it would delete their objects too.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::servers::http::{Client, HttpError};

/// The collections in which cases create objects, in order of deletion. Services come first, because their dependents are deleted with
/// them.
const COLLECTIONS: [&str; 8] = [
    "/api/v1/namespaces/default/services",
    "/api/v1/namespaces/default/pods",
    "/api/v1/namespaces/kube-public/pods",
    "/api/v1/namespaces/default/endpoints",
    "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices",
    "/api/v1/nodes",
    "/apis/networking.k8s.io/v1/servicecidrs",
    "/apis/networking.k8s.io/v1/ipaddresses",
];
/// The name of the server's own Service, and of its slice and its ServiceCIDR.
const SERVER_OBJECT_NAME: &str = "kubernetes";
const TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A failure to delete the objects.
#[derive(Debug, thiserror::Error)]
pub enum CleanError {
    /// A request got no response.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The server has not created its own Service.
    #[error("the Service default/kubernetes does not exist")]
    NoService,
    /// An object still exists after the timeout.
    #[error("{path} from the previous case still exists: {last_list}")]
    NotDeleted {
        /// The path of the object.
        path: String,
        /// The last list response.
        last_list: Value,
    },
}

/// Deletes all objects that cases create, regardless of finalizers and grace periods.
pub async fn clean(client: &Client) -> Result<(), CleanError> {
    let address = kubernetes_service_ip(client).await?;
    let server_objects = [SERVER_OBJECT_NAME, &address];
    for collection in COLLECTIONS {
        let start = Instant::now();
        loop {
            let (_, last_list) = client.get(collection).await?;
            let items = last_list["items"].as_array().cloned().unwrap_or_default();
            let names = items.iter().filter_map(|item| item["metadata"]["name"].as_str());
            let remaining: Vec<String> = names
                .filter(|name| !server_objects.contains(name))
                .map(|name| format!("{collection}/{name}"))
                .collect();
            let Some(first) = remaining.first() else { break };
            if start.elapsed() > TIMEOUT {
                return Err(CleanError::NotDeleted { path: first.clone(), last_list });
            }
            for path in &remaining {
                // There is no kubelet to terminate pods, and the controllers that own the finalizers have stopped.
                client.call("PATCH", path, &json!({"metadata": {"finalizers": null}})).await?;
                client.call("DELETE", path, &json!({"gracePeriodSeconds": 0})).await?;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// The cluster IP of the server's own Service. This function polls, because the server may be ready before that Service exists.
async fn kubernetes_service_ip(client: &Client) -> Result<String, CleanError> {
    let start = Instant::now();
    while start.elapsed() < TIMEOUT {
        let (_, service) = client.get("/api/v1/namespaces/default/services/kubernetes").await?;
        if let Some(address) = service["spec"]["clusterIP"].as_str() {
            return Ok(address.to_owned());
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(CleanError::NoService)
}
