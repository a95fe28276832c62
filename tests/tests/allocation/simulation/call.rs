//! A request of the product, and the responses that faults give it.

use axum::body::Body;
use bytes::Bytes;
use http::request::Parts;
use http::{Method, Response};
use serde_json::{Value, json};

/// The page size with which the endpoint controllers confirm their inputs. No watcher uses it.
const CONFIRMATION_PAGE: &str = "500";

/// A request, by the parts that faults depend on.
pub(super) struct Call {
    pub(super) parts: Parts,
    pub(super) body: Bytes,
    pub(super) resource: String,
    pub(super) namespace: Option<String>,
    /// Absent for a collection.
    pub(super) key: Option<String>,
}

impl Call {
    pub(super) fn new(parts: Parts, body: Bytes) -> Self {
        let path = parts.uri.path();
        let segments: Vec<&str> =
            path.split('/').skip(if path.starts_with("/apis") { 4 } else { 3 }).collect();
        let (namespace, rest) = match &segments[..] {
            ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (Some((*namespace).to_owned()), rest),
            rest => (None, rest),
        };
        let resource = rest.first().copied().unwrap_or_default().to_owned();
        let key = rest.get(1).map(|name| match &namespace {
            Some(namespace) => format!("{namespace}/{name}"),
            None => (*name).to_owned(),
        });
        Self { parts, body, resource, namespace, key }
    }

    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.parts.uri.query()?.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }

    pub(super) fn writes(&self) -> bool {
        self.parts.method != Method::GET
    }

    pub(super) fn writes_endpoints(&self) -> bool {
        self.writes() && matches!(&*self.resource, "endpoints" | "endpointslices")
    }

    pub(super) fn is_about_lease(&self) -> bool {
        self.resource == "leases"
    }

    pub(super) fn is_watch(&self) -> bool {
        self.parameter("watch") == Some("true")
    }

    /// Whether it fills a cache, unlike a list of one object, a selection without pages or a confirmation of all objects.
    pub(super) fn is_list(&self) -> bool {
        let selects = self.parameter("labelSelector").or(self.parameter("fieldSelector")).is_some();
        let is_lookup =
            self.parameter("limit").map_or(selects, |limit| ["1", CONFIRMATION_PAGE].contains(&limit));
        let lists =
            if self.is_watch() { self.parameter("sendInitialEvents") == Some("true") } else { !is_lookup };
        lists && !self.writes() && self.key.is_none()
    }

    pub(super) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).expect("the simulated admission reads only JSON")
    }
}

fn status(code: u16, reason: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": "injected"})
}

/// The line with which a watch reports that its version has expired.
pub(super) fn expired_event() -> Bytes {
    format!("{}\n", json!({"type": "ERROR", "object": status(410, "Expired")})).into()
}

/// A rejection as kube-apiserver sends it. API Priority and Fairness sends plain text, and the delay only in a header.
pub(super) fn rejection(code: u16) -> Response<Body> {
    let response = Response::builder().status(code);
    let reason = match code {
        403 => "Forbidden",
        504 => "Timeout",
        429 => {
            let response = response.header("content-type", "text/plain").header("retry-after", "1");
            return response.body("Too many requests, please try again later.\n".into()).unwrap();
        }
        _ => "InternalError",
    };
    response.header("content-type", "application/json").body(status(code, reason).to_string().into()).unwrap()
}
