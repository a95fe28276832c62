//! Sends whole requests to an in-process server, to also fuzz the steps after decoding.

use std::cell::LazyCell;

use axum::Router;
use axum::body::Body;
use futures::StreamExt as _;
use http::{Request, Uri};
use http_body_util::BodyDataStream;
use serde_json::json;
use service_lab_apiserver::server::{LabConfig, Portless};
use tokio::runtime::Runtime;
use tower::ServiceExt as _;

use crate::targets::existing_service;

/// The maximum length of a response. The server holds only a few objects, so a longer response indicates a bug.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

struct Server {
    router: Router,
    runtime: Runtime,
}

thread_local! {
    static SERVER: LazyCell<Server> = const { LazyCell::new(start) };
}

fn start() -> Server {
    let lab = Portless::open(&LabConfig {
        service_cidrs: vec!["10.96.0.0/16".parse().unwrap()],
        ..LabConfig::local()
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    // This router does not check the bearer token.
    let server = Server { router: lab.unwrap().trusting(), runtime };
    for name in ["a", "b", "c"] {
        let body = json!({"metadata": {"name": name, "labels": {"a0": "b"}}}).to_string();
        server.send_request(
            "POST",
            "/api/v1/namespaces/default/configmaps",
            &[("content-type", "application/json")],
            body.as_bytes(),
        );
    }
    let mut service = existing_service();
    service["metadata"].as_object_mut().unwrap().remove("managedFields");
    let body = service.to_string();
    server.send_request(
        "POST",
        "/api/v1/namespaces/default/services",
        &[("content-type", "application/json")],
        body.as_bytes(),
    );
    server
}

impl Server {
    fn send_request(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) {
        // A path that is not a valid URI could never reach a server.
        let Ok(uri) = path.parse::<Uri>() else { return };
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let Ok(request) = request.body(Body::from(body.to_vec())) else { return };
        self.runtime.block_on(async {
            let response = self.router.clone().oneshot(request).await.unwrap();
            let code = response.status();
            let mut frames = BodyDataStream::new(response.into_body());
            let mut response_body = Vec::new();
            // A watch does not end, so read only the frames that are ready immediately.
            while let Some(frame) = futures::FutureExt::now_or_never(frames.next()).flatten() {
                response_body.extend(frame.unwrap());
            }
            // The OpenAPI document gets a higher limit. Its size depends on the number of kinds, not on the request.
            let limit =
                if path.starts_with("/openapi/") { 2 * MAX_RESPONSE_BYTES } else { MAX_RESPONSE_BYTES };
            assert!(response_body.len() < limit, "the response is too long: {} bytes", response_body.len());
            // An invalid resource version is the only client error that gets a 500, as in upstream.
            let is_invalid_resource_version =
                String::from_utf8_lossy(&response_body).contains("resourceVersion: Invalid value");
            assert!(
                code.as_u16() != 500 || is_invalid_resource_version,
                "{method} {path}: {}",
                String::from_utf8_lossy(&response_body)
            );
        });
    }
}

fn send_request(method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) {
    SERVER.with(|server| server.send_request(method, path, headers, body));
}

const JSON: (&str, &str) = ("content-type", "application/json");

/// The collections that each body is posted to.
const COLLECTIONS: [&str; 8] = [
    "/api/v1/namespaces/default/services",
    "/api/v1/namespaces/default/configmaps",
    "/api/v1/namespaces/default/pods",
    "/api/v1/namespaces/default/endpoints",
    "/api/v1/nodes",
    "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices",
    "/apis/apps/v1/namespaces/default/deployments",
    "/apis/networking.k8s.io/v1/servicecidrs",
];

pub(crate) fn list(query: &[u8]) {
    let query = String::from_utf8_lossy(query);
    for path in
        ["/api/v1/namespaces/default/configmaps", "/api/v1/pods", "/api/v1/namespaces/default/configmaps/a"]
    {
        send_request("GET", &format!("{path}?{query}"), &[], b"");
    }
}

pub(crate) fn accept(header: &[u8]) {
    let text = String::from_utf8_lossy(header);
    for path in [
        "/api/v1/namespaces/default/configmaps",
        "/api/v1/namespaces/default/configmaps/a",
        "/apis",
        "/version",
        "/openapi/v2",
    ] {
        send_request("GET", path, &[("accept", &text)], b"");
    }
}

pub(crate) fn create(body: &[u8]) {
    for path in COLLECTIONS {
        send_request("POST", &format!("{path}?dryRun=All"), &[JSON], body);
    }
    send_request("POST", "/api/v1/namespaces/default/pods/p/eviction?dryRun=All", &[JSON], body);
    send_request("POST", "/api/v1/namespaces/default/pods/p/binding?dryRun=All", &[JSON], body);
    send_request("PUT", "/api/v1/namespaces/default/services/a?dryRun=All", &[JSON], body);
    send_request("PUT", "/api/v1/namespaces/default/services/a/status?dryRun=All", &[JSON], body);
}

pub(crate) fn create_yaml(body: &[u8]) {
    send_request(
        "POST",
        "/api/v1/namespaces/default/services?dryRun=All",
        &[("content-type", "application/yaml")],
        body,
    );
    let apply = ("content-type", "application/apply-patch+yaml");
    send_request("PATCH", "/api/v1/namespaces/default/services/a?dryRun=All&fieldManager=f", &[apply], body);
}

pub(crate) fn change(body: &[u8]) {
    for media in [
        "application/json-patch+json",
        "application/merge-patch+json",
        "application/strategic-merge-patch+json",
    ] {
        send_request(
            "PATCH",
            "/api/v1/namespaces/default/services/a?dryRun=All",
            &[("content-type", media)],
            body,
        );
    }
}

pub(crate) fn review(body: &[u8]) {
    for path in [
        "/apis/authentication.k8s.io/v1/tokenreviews",
        "/apis/authorization.k8s.io/v1/subjectaccessreviews",
        "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews",
        "/apis/authorization.k8s.io/v1/namespaces/default/localsubjectaccessreviews",
    ] {
        send_request("POST", path, &[JSON], body);
    }
}

pub(crate) fn delete(body: &[u8]) {
    send_request("DELETE", "/api/v1/namespaces/default/configmaps/a?dryRun=All", &[JSON], body);
    send_request(
        "DELETE",
        "/api/v1/namespaces/default/configmaps/missing",
        &[("content-type", "application/yaml")],
        body,
    );
    send_request(
        "DELETE",
        "/api/v1/namespaces/other/configmaps",
        &[("content-type", "application/vnd.kubernetes.protobuf")],
        body,
    );
}
