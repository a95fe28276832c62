//! A write that shadow mode recorded instead of sending it, and the object that the write would change.

use std::time::Duration;

use http::{Method, Request};
use kube::Client;
use serde_json::Value;

/// The time limit of a read. A difference is reported even if its object cannot be read.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// A write that was not sent.
#[derive(Debug, Clone, PartialEq)]
pub struct Withheld {
    /// `POST`, `PUT`, `PATCH` or `DELETE`.
    pub method: Method,
    /// The path of the object, or of the collection for a create.
    pub path: String,
    /// The body of the request.
    pub body: Value,
}

impl Withheld {
    /// Reads the object that the write would change.
    pub(crate) async fn live(&self, client: &Client) -> Option<Value> {
        if self.method == Method::POST {
            return None;
        }
        let path = self.path.trim_suffix("/status");
        get(client, path).await
    }

    /// Whether the write is for an object in this namespace.
    pub fn is_in(&self, namespace: &str) -> bool {
        self.namespace() == Some(namespace)
    }

    pub(super) fn namespace(&self) -> Option<&str> {
        self.path.split('/').skip_while(|part| *part != "namespaces").nth(1)
    }
}

pub(super) async fn get(client: &Client, path: &str) -> Option<Value> {
    let read = client.request(Request::get(path).body(Vec::new()).ok()?);
    tokio::time::timeout(READ_TIMEOUT, read).await.ok()?.ok()
}
