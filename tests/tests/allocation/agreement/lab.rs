//! A lab in this process, with the controllers that keep the status of pools and ranges, audit Services and assign load balancer addresses.

use std::time::Duration;

use http::Request as HttpRequest;
use http_body_util::BodyExt as _;
use kube::Client;
use kube::client::Body;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use service_allocation::{Gauges, Settings, load_balancer};
use service_allocators::{Random, missing_values};
use service_api::service::spec_of;
use service_controller::controller::ControllerId;
use service_controller_manager::controllers::{self as runtime, ControllerSet};
use service_lab_apiserver::registry::Allocation;
use service_lab_apiserver::server::{LabConfig, Portless};
use service_tests::servers::account::path;
use tokio_util::sync::{CancellationToken, DropGuard};
use tower::ServiceExt as _;

use super::outcome::{Response, decode};
use super::script::Request;

const OWN: &str = "apis/service-control-plane.io/v1alpha1";
const RESOURCES: [(&str, &str); 9] = [
    ("api/v1", "namespaces"),
    ("api/v1", "services"),
    ("api/v1", "events"),
    ("apis/networking.k8s.io/v1", "servicecidrs"),
    ("apis/networking.k8s.io/v1", "ipaddresses"),
    (OWN, "nodeportranges"),
    (OWN, "nodeports"),
    (OWN, "servicepools"),
    (OWN, "loadbalancerpools"),
];
/// The reasons of the Events that say why a Service stays pending.
const PENDING_REASONS: [&str; 4] = ["PoolRequired", "ServiceCIDRFull", "PortRangeFull", "AllocationFailed"];

pub(super) struct Lab {
    server: Portless,
    pub(super) ports: &'static str,
    pub(super) random: Random,
    registry: Registry,
    _controllers: DropGuard,
}

/// Time is paused, so this returns once the controllers have nothing left to do but wait for longer.
async fn settle() {
    tokio::time::sleep(Duration::from_secs(5)).await;
}

impl Lab {
    pub(super) async fn start(
        allocation: Allocation,
        cidrs: [&str; 2],
        ports: &'static str,
        objects: &[Value],
        random: Random,
    ) -> Self {
        let node_ports = ports.parse().unwrap();
        let service_cidrs = cidrs.map(|cidr| cidr.parse().unwrap()).into();
        let config =
            LabConfig { service_cidrs, node_ports, allocation, random: random.clone(), ..LabConfig::local() };
        let server = Portless::open(&config).unwrap();
        let mut registry = Registry::default();
        let controllers = match allocation {
            Allocation::Transaction => [ControllerId::Pools, ControllerId::PortRanges].into(),
            Allocation::Reconcile => {
                [ControllerId::Allocation, ControllerId::Addresses, ControllerId::NodePorts].into()
            }
        };
        let ledger = Settings {
            controllers,
            node_ports,
            gauges: Gauges::register(&mut registry),
            random: random.clone(),
            ..Settings::default()
        };
        let shared =
            runtime::Settings { controllers: [].into(), kube_api_qps: 0.0, ..runtime::Settings::default() };
        let mut set = ControllerSet { ledger: Some(ledger), ..ControllerSet::new(shared) };
        if objects.iter().any(|object| object["kind"] == "LoadBalancerPool") {
            let add = |runtime: &mut _| load_balancer::add_to(runtime, load_balancer::Settings::default());
            set.optional.push((ControllerId::LoadBalancer, Box::new(add)));
        }
        let (client, shutdown) = (Client::new(server.trusting(), "default"), CancellationToken::new());
        let stop = shutdown.clone();
        tokio::spawn(async { Box::pin(set.run(client, stop)).await.unwrap() });
        let lab = Self { server, ports, random, registry, _controllers: shutdown.drop_guard() };
        for object in [&json!(service_api::crds::load_balancer_definition())].into_iter().chain(objects) {
            lab.call("POST", collection(&path(object)), object).await.result.unwrap();
        }
        settle().await;
        lab
    }

    /// A client that sees what kube-apiserver would serve, which does not publish its range of node ports.
    pub(super) fn client(&self) -> Client {
        let hide_range = |mut request: HttpRequest<Body>| {
            if request.uri().path().ends_with("/nodeportranges") {
                let separator = if request.uri().query().is_some() { '&' } else { '?' };
                let uri = format!("{}{separator}fieldSelector=metadata.name%21%3Dkubernetes", request.uri());
                *request.uri_mut() = uri.parse().unwrap();
            }
            request
        };
        Client::new(self.server.trusting().map_request(hide_range), "default")
    }

    async fn call(&self, method: &str, path: &str, body: &Value) -> Response {
        let request =
            HttpRequest::builder().method(method).uri(path).header("content-type", "application/json");
        let body = if body.is_null() { Body::empty() } else { Body::from(body.to_string().into_bytes()) };
        let (head, body) = self.client().send(request.body(body).unwrap()).await.unwrap().into_parts();
        let body: Value = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap();
        let warnings =
            head.headers.get_all("warning").iter().map(|warning| warning.to_str().unwrap().to_owned());
        let result = if head.status.is_success() {
            Ok(body)
        } else {
            Err(body["message"].as_str().unwrap().to_owned())
        };
        Response { result, warnings: warnings.collect() }
    }

    pub(super) async fn get(&self, object: &Value) -> Value {
        self.call("GET", &path(object), &Value::Null).await.result.unwrap()
    }

    pub(super) async fn list(&self, resource: &str) -> Vec<Value> {
        let (prefix, _) = RESOURCES.iter().find(|(_, name)| *name == resource).unwrap();
        let mut list = self.call("GET", &format!("/{prefix}/{resource}"), &Value::Null).await.result.unwrap();
        let mut items: Vec<Value> = serde_json::from_value(list["items"].take()).unwrap();
        for item in &mut items {
            item["apiVersion"] = list["apiVersion"].clone();
            item["kind"] = list["kind"].as_str().unwrap().trim_suffix("List").into();
        }
        items
    }

    /// All objects but the Events, once the controllers are idle.
    pub(super) async fn objects(&self) -> Vec<Value> {
        settle().await;
        let mut objects = Vec::new();
        for (_, resource) in RESOURCES.iter().filter(|(_, resource)| *resource != "events") {
            objects.extend(self.list(resource).await);
        }
        objects
    }

    pub(super) fn metrics(&self) -> String {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry).unwrap();
        text
    }

    pub(super) async fn delete(&self, object: &Value) {
        self.call("DELETE", &path(object), &Value::Null).await.result.unwrap();
        settle().await;
    }

    pub(super) async fn begin_to_delete_cidr(&self, name: &str) {
        let cidrs = self.list("servicecidrs").await;
        self.delete(cidrs.iter().find(|cidr| cidr["metadata"]["name"] == name).unwrap()).await;
    }

    async fn write(&self, request: &Request, query: &str) -> Response {
        let path = path(&request.new);
        let (method, path) =
            if request.old.is_some() { ("PUT", &*path) } else { ("POST", collection(&path)) };
        self.call(method, &format!("{path}{query}"), &request.new).await
    }

    pub(super) async fn send(&self, request: &Request) -> Response {
        self.write(request, "").await
    }

    pub(super) async fn dry_run(&self, request: &Request) -> Response {
        self.write(request, "?dryRun=All").await
    }

    /// Returns the Service as the controller leaves it, with its Events as further warnings, and whether it stays pending.
    pub(super) async fn send_and_await_controller(&self, request: &Request) -> (Response, bool) {
        let mut response = self.send(request).await;
        if response.result.is_err() {
            return (response, false);
        }
        settle().await;
        let service = self.get(&request.new).await;
        let mut events = self.list("events").await;
        events.retain(|event| event["involvedObject"]["uid"] == service["metadata"]["uid"]);
        events.sort_by_key(|event| event["message"].to_string());
        let message = |event: &Value| event["message"].as_str().unwrap().to_owned();
        let is_pending = !missing_values(spec_of(&decode(&service))).is_empty();
        let result = if is_pending {
            let is_cause =
                |event: &mut Value| PENDING_REASONS.iter().any(|reason| event["reason"] == *reason);
            Err(events.extract_if(.., is_cause).next().as_ref().map_or_default(message))
        } else {
            Ok(service)
        };
        response.warnings.extend(events.iter().map(message));
        (Response { result, ..response }, is_pending)
    }
}

fn collection(path: &str) -> &str {
    path.rsplit_once('/').unwrap().0
}
