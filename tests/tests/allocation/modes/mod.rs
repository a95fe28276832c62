//! Tests that the lab gives the same responses in both allocation modes. In the mode `transaction`, the lab allocates in the transaction
//! that stores the Service. In the mode `reconcile`, the allocation controller allocates afterwards.

mod comparison;
mod pending;
mod requests;
mod switch;
mod warning;

use http::header::CONTENT_TYPE;
use http::{Request as HttpRequest, StatusCode};
use kube::Client;
use kube::client::Body;
use serde_json::Value;
use service_allocators::PortSharing;
use service_lab_apiserver::registry::Allocation;
use service_lab_apiserver::server::{LabConfig, Portless};

use requests::{Request, Verb};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const NETWORKING: &str = "/apis/networking.k8s.io/v1";
const CRDS: &str = "/apis/service-control-plane.io/v1alpha1";
const DUAL_STACK: [&str; 2] = ["10.96.0.0/24", "fd00::/120"];

/// A lab without controllers, whose node ports are 30000-30199.
struct Lab {
    server: Portless,
    client: Client,
}

impl Lab {
    fn new(allocation: Allocation, cidrs: &[&str], port_sharing: PortSharing) -> Self {
        let config = LabConfig {
            service_cidrs: cidrs.iter().map(|cidr| cidr.parse().unwrap()).collect(),
            node_ports: "30000-30199".parse().unwrap(),
            port_sharing,
            allocation,
            ..LabConfig::local()
        };
        let server = Portless::open(&config).unwrap();
        Self { client: crate::client(&server), server }
    }

    async fn call(&self, method: &str, path: &str, content_type: &str, body: &Value) -> (StatusCode, Value) {
        let body = if body.is_null() { Body::empty() } else { Body::from(body.to_string().into_bytes()) };
        let request = HttpRequest::builder().method(method).uri(path).header(CONTENT_TYPE, content_type);
        let response = self.client.send(request.body(body).unwrap()).await.unwrap();
        let code = response.status();
        (code, serde_json::from_slice(&response.into_body().collect_bytes().await.unwrap()).unwrap())
    }

    /// Sends a JSON request that must succeed.
    async fn call_ok(&self, method: &str, path: &str, body: &Value) -> Value {
        let (code, response) = self.call(method, path, "application/json", body).await;
        assert!(code.is_success(), "{method} {path}: {response}");
        response
    }

    async fn list(&self, path: &str) -> Vec<Value> {
        self.call_ok("GET", path, &Value::Null).await["items"].as_array().unwrap().clone()
    }

    /// Sends a request for a Service. Each verb has its own field manager.
    async fn send(&self, request: &Request) -> (StatusCode, Value) {
        let named = format!("{SERVICES}/{}", request.name);
        let (method, path, content_type) = match request.verb {
            Verb::Create => ("POST", SERVICES, "application/json"),
            Verb::Replace => ("PUT", named.as_str(), "application/json"),
            Verb::Patch => ("PATCH", named.as_str(), "application/merge-patch+json"),
            Verb::Apply => ("PATCH", named.as_str(), "application/apply-patch+yaml"),
            Verb::Delete => return self.call("DELETE", &named, "application/json", &Value::Null).await,
        };
        let dry_run = if request.dry_run { "&dryRun=All" } else { "" };
        let path = format!("{path}?fieldManager={:?}{dry_run}", request.verb);
        self.call(method, &path, content_type, &request.manifest()).await
    }
}
