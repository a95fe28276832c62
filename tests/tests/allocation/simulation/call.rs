//! Parses the requests of the code under test, and builds the error responses with which the simulation injects faults.

use axum::body::Body;
use bytes::Bytes;
use http::request::Parts;
use http::{Method, Response};
use serde_json::{Value, json};
use service_client::objects::ObjectKind;

/// A request, parsed into the parts that decide which faults apply to it.
pub(super) struct Call {
    pub(super) parts: Parts,
    pub(super) body: Bytes,
    pub(super) resource: String,
    pub(super) namespace: Option<String>,
    /// The object's `namespace/name`, or its name if it is cluster-scoped. Absent if the request is for a collection.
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

    pub(super) fn is_write(&self) -> bool {
        self.parts.method != Method::GET
    }

    pub(super) fn writes_endpoints(&self) -> bool {
        self.is_write() && matches!(&*self.resource, "endpoints" | "endpointslices")
    }

    pub(super) fn is_about_lease(&self) -> bool {
        self.resource == "leases"
    }

    pub(super) fn is_watch(&self) -> bool {
        self.parameter("watch") == Some("true")
    }

    /// Whether this request starts to fill a watcher's cache.
    ///
    /// A watcher always requests its first page with the page size of the listed kind, whatever the encoding. That page size distinguishes
    /// a watcher's list from other lists.
    pub(super) fn is_list(&self) -> bool {
        let kinds = [ObjectKind::Pods, ObjectKind::Slices, ObjectKind::Endpoints];
        // All other kinds have the page size of Services.
        let kind =
            kinds.into_iter().find(|kind| kind.resource() == self.resource).unwrap_or(ObjectKind::Services);
        let is_initial_list = if self.is_watch() {
            self.parameter("sendInitialEvents") == Some("true")
        } else if let Some(limit) = self.parameter("limit") {
            limit.parse() == Ok(kind.page_size()) && self.parameter("continue").is_none()
        } else {
            self.parameter("labelSelector").or(self.parameter("fieldSelector")).is_none()
        };
        is_initial_list && !self.is_write() && self.key.is_none()
    }

    pub(super) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).expect("the simulated admission reads only JSON")
    }
}

fn status(code: u16, reason: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": "injected"})
}

/// Returns the error event that a watch receives when its resource version has expired.
pub(super) fn expired_event() -> Bytes {
    format!("{}\n", json!({"type": "ERROR", "object": status(410, "Expired")})).into()
}

/// A rejection as kube-apiserver sends it. A 429 from API Priority and Fairness has a plain-text body, and specifies the retry delay only
/// in a header.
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
