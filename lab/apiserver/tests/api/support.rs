//! An in-process lab API server, and a client that calls its router directly. The server has no port, no TLS and no background tasks.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use futures::StreamExt as _;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use service_lab_apiserver::http::auth::Token;
use service_lab_apiserver::registry::verbs::Api;
use service_lab_apiserver::server::{LabConfig, Portless};
use tower::ServiceExt as _;

pub struct Client {
    router: Router,
    api: Arc<Api>,
}

pub struct TestResponse {
    pub code: StatusCode,
    pub headers: HeaderMap,
    pub text: String,
}

impl TestResponse {
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error} in {}", self.text))
    }

    #[track_caller]
    pub fn expect(self, code: u16) -> Value {
        assert_eq!(self.code.as_u16(), code, "{}", self.text);
        self.json()
    }
}

pub fn config(range: &str) -> LabConfig {
    LabConfig { service_cidrs: vec![range.parse().unwrap()], ..LabConfig::local() }
}

pub fn client() -> Client {
    client_with_config(&config("10.96.0.0/16"))
}

pub fn client_with_config(config: &LabConfig) -> Client {
    let lab = Portless::open(config).unwrap();
    // This router does not check the bearer token.
    Client { router: lab.trusting(), api: lab.api() }
}

/// Starts a lab that requires this token.
pub fn client_requiring_token(token: &str) -> Client {
    let config = LabConfig { token: Some(Token::new(token)), ..config("10.96.0.0/16") };
    let lab = Portless::open(&config).unwrap();
    Client { router: lab.router(), api: lab.api() }
}

impl Client {
    pub fn shared_api(&self) -> Arc<Api> {
        Arc::clone(&self.api)
    }

    /// Returns the store's revision. If the revision is unchanged, nothing was written.
    pub fn revision(&self) -> u64 {
        #[allow(clippy::redundant_closure_for_method_calls)]
        // The closure is needed: passed directly, the `revision` method has too narrow a lifetime for `read`.
        self.api.store.read(|view| view.revision())
    }

    pub async fn send(&self, request: Request<Body>) -> TestResponse {
        let response = self.router.clone().oneshot(request).await.unwrap();
        let (parts, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        let text = String::from_utf8(bytes.to_vec()).unwrap();
        TestResponse { code: parts.status, headers: parts.headers, text }
    }

    pub async fn request(&self, method: &str, path: &str, media: &str, body: &str) -> TestResponse {
        let request = Request::builder().method(method).uri(path).header("user-agent", "test");
        let request = if media.is_empty() { request } else { request.header("content-type", media) };
        self.send(request.body(Body::from(body.to_owned())).unwrap()).await
    }

    pub async fn get(&self, path: &str) -> TestResponse {
        self.request("GET", path, "", "").await
    }

    pub async fn get_as(&self, path: &str, accept: &str) -> TestResponse {
        self.send(Request::get(path).header("accept", accept).body(Body::empty()).unwrap()).await
    }

    pub async fn post(&self, path: &str, body: &Value) -> TestResponse {
        self.request("POST", path, "application/json", &body.to_string()).await
    }

    pub async fn put(&self, path: &str, body: &Value) -> TestResponse {
        self.request("PUT", path, "application/json", &body.to_string()).await
    }

    pub async fn merge_patch(&self, path: &str, body: &Value) -> TestResponse {
        self.request("PATCH", path, "application/merge-patch+json", &body.to_string()).await
    }

    pub async fn delete(&self, path: &str) -> TestResponse {
        self.request("DELETE", path, "", "").await
    }

    pub async fn delete_with(&self, path: &str, options: &Value) -> TestResponse {
        self.request("DELETE", path, "application/json", &options.to_string()).await
    }

    /// The first `count` events of a watch.
    pub async fn watch(&self, path: &str, count: usize) -> Vec<Value> {
        let mut watch = self.open_watch(path).await;
        let mut events = Vec::new();
        while events.len() < count {
            let event = tokio::time::timeout(std::time::Duration::from_mins(2), watch.next()).await;
            events.push(event.unwrap().unwrap());
        }
        events
    }

    pub async fn open_watch(&self, path: &str) -> Watch {
        let request = Request::get(path).body(Body::empty()).unwrap();
        let response = self.router.clone().oneshot(request).await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        Watch { body: response.into_body(), text: String::new() }
    }
}

pub struct Watch {
    body: Body,
    text: String,
}

impl Watch {
    /// Returns the next event, or `None` if the server has closed the watch.
    pub async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some((line, rest)) = self.text.split_once('\n') {
                let event = serde_json::from_str(line).unwrap();
                self.text = rest.into();
                return Some(event);
            }
            let mut frames = http_body_util::BodyStream::new(&mut self.body);
            let frame = frames.next().await?.unwrap();
            self.text.push_str(std::str::from_utf8(&frame.into_data().unwrap()).unwrap());
        }
    }
}

pub const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub const SERVICES: &str = "/api/v1/namespaces/default/services";
pub const PODS: &str = "/api/v1/namespaces/default/pods";

pub fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}})
}

pub fn service(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}})
}

pub fn pod(name: &str, node: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"nodeName": node, "containers": [{"name": "c", "image": "i"}]},
    })
}

pub fn path(collection: &str, name: &str) -> String {
    format!("{collection}/{name}")
}

pub fn names(list: &Value) -> Vec<&str> {
    list["items"].as_array().unwrap().iter().map(|item| item["metadata"]["name"].as_str().unwrap()).collect()
}

pub fn version(object: &Value) -> &str {
    object["metadata"]["resourceVersion"].as_str().unwrap()
}
