//! Tests how the `run` command handles faults of a real control plane. The controllers run with the RBAC roles from the manifests.

pub(crate) mod admission;
mod compared;
mod connection;
mod etcd;
mod server;
mod suggestion;
mod upstream;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use serde_json::{Value, json};
use service_tests::eventually::eventually;
use service_tests::require;
use service_tests::servers::api_server::{ASSETS, ApiServer, ranges};
use service_tests::servers::http::request;
use service_tests::servers::lab::service;

use crate::order::elements;

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
pub(crate) const ALL_SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices";
pub(crate) const ALL_ENDPOINTS: &str = "/api/v1/endpoints";

/// Starts a kube-apiserver with one Node. The tests drop the server instead of stopping it, because a graceful shutdown would wait for
/// the open watches to end.
pub(crate) async fn server() -> ApiServer {
    let server = ApiServer::real(require::variable(ASSETS).into(), &ranges()).await.unwrap();
    server.send("POST", "/api/v1/nodes", &json!({"metadata": {"name": "node"}})).await.unwrap();
    server
}

/// Creates and changes pods and Services in one namespace. The fields are the server and the name of the namespace.
#[derive(Clone, Copy)]
struct Namespace<'a>(&'a ApiServer, &'a str);

impl<'a> Namespace<'a> {
    fn of(server: &'a ApiServer) -> Self {
        Self(server, &server.namespace)
    }

    async fn send(self, method: &str, path: &str, body: &Value) -> Value {
        self.0.send(method, &format!("/api/v1/namespaces/{}/{path}", self.1), body).await.unwrap()
    }

    async fn add_service(self, name: &str, app: &str) {
        let spec = json!({"selector": {"app": app}, "ports": [{"port": 80}]});
        self.send("POST", "services", &service(name, &spec)).await;
    }

    async fn add_pod(self, name: &str, app: &str, address: &str) {
        let pod = json!({"metadata": {"name": name, "labels": {"app": app}},
            "spec": {"nodeName": "node", "containers": [{"name": "c", "image": "x"}]}});
        self.send("POST", "pods", &pod).await;
        self.set_status(name, address, true).await;
    }

    /// Sets the address and the readiness of a pod. Returns the pod's new resource version.
    async fn set_status(self, pod: &str, address: &str, ready: bool) -> u64 {
        let status = json!({"status": {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}],
            "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]}});
        revision(&self.send("PATCH", &format!("pods/{pod}/status"), &status).await)
    }
}

fn revision(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap()
}

/// Returns the name of the Service to which a slice or an Endpoints object belongs.
pub(crate) fn service_of(object: &Value) -> &str {
    let metadata = &object["metadata"];
    metadata["labels"]["kubernetes.io/service-name"].as_str().or(metadata["name"].as_str()).unwrap()
}

/// The events of one watch, either of slices or of Endpoints. The first events describe the objects that existed when the watch started.
pub(crate) struct Events(Arc<Mutex<Vec<Value>>>);

impl Events {
    pub(crate) async fn follow(server: &ApiServer, collection: &str) -> Self {
        // A watch without a resource version would wait for the API server's watch cache to catch up with etcd. With etcd 3.4, that may
        // never happen.
        let watch =
            request("GET", &format!("{collection}?watch=true&resourceVersion=0"), Bytes::new()).unwrap();
        let response = server.client.open(watch).await.unwrap();
        assert_eq!(response.status(), 200);
        let (mut body, events) = (response.into_body(), Arc::<Mutex<Vec<Value>>>::default());
        let shared = Arc::clone(&events);
        tokio::spawn(async move {
            let mut buffer = Vec::new();
            while let Some(Ok(frame)) = body.frame().await {
                buffer.extend(frame.into_data().unwrap_or_default());
                while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                    shared.lock().push(serde_json::from_slice(buffer.drain(..=end).as_slice()).unwrap());
                }
            }
        });
        Self(events)
    }

    /// Removes and returns the events so far.
    pub(crate) fn take(&self) -> Vec<Value> {
        std::mem::take(&mut self.0.lock())
    }

    /// Returns the Service name and the resource version of the object in each event.
    fn writes(&self) -> Vec<(String, u64)> {
        let events = self.0.lock();
        events
            .iter()
            .map(|event| (service_of(&event["object"]).to_owned(), revision(&event["object"])))
            .collect()
    }

    /// Replays the events of a Service. Returns the set of ready addresses after each event, and the objects that exist after the last
    /// event.
    fn replay(&self, service: &str) -> (Vec<BTreeSet<String>>, Vec<Value>) {
        let (mut objects, mut states, events) = (BTreeMap::new(), Vec::new(), self.0.lock());
        for event in events.iter().filter(|event| service_of(&event["object"]) == service) {
            let name = event["object"]["metadata"]["name"].as_str();
            if event["type"] == "DELETED" {
                objects.remove(&name);
            } else {
                objects.insert(name, &event["object"]);
            }
            let ready = objects.values().flat_map(|object| {
                let in_slice =
                    elements(&object["endpoints"]).filter(|endpoint| endpoint["conditions"]["ready"] == true);
                let in_subsets =
                    elements(&object["subsets"]).flat_map(|subset| elements(&subset["addresses"]));
                in_slice
                    .map(|endpoint| &endpoint["addresses"][0])
                    .chain(in_subsets.map(|address| &address["ip"]))
            });
            states.push(ready.map(|address| address.as_str().unwrap().to_owned()).collect());
        }
        (states, objects.into_values().cloned().collect())
    }

    fn objects(&self, service: &str) -> Vec<Value> {
        self.replay(service).1
    }

    fn has_ready_addresses(&self, service: &str, addresses: &[&str]) -> bool {
        self.replay(service).0.last().is_some_and(|ready| ready.iter().eq(addresses))
    }

    async fn until_ready(&self, service: &str, addresses: &[&str]) {
        let what = format!("{service} with exactly {addresses:?} ready");
        eventually(&what, async || self.has_ready_addresses(service, addresses).then_some(())).await;
    }
}

/// Starts two watches. The first follows all slices, and the second follows all Endpoints.
async fn watch_slices_and_endpoints(server: &ApiServer) -> [Events; 2] {
    [Events::follow(server, ALL_SLICES).await, Events::follow(server, ALL_ENDPOINTS).await]
}

/// Waits until both the slices and the Endpoints of a Service have exactly these ready addresses.
async fn until_published(watches: &[Events; 2], service: &str, addresses: &[&str]) {
    for events in watches {
        events.until_ready(service, addresses).await;
    }
}
