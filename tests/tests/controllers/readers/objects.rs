//! Writes the Service and the pods of a workload to the API server, in place of a workload controller and the kubelet.

use serde_json::{Value, json};
use service_tests::servers::api_server::ApiServer;
use service_tests::servers::http::Client;
use service_tests::servers::lab::service;

use super::script::{OTHER_PORT_OFFSET, Phase, Pod, ServicePorts, Workload};

/// The name of the Service's first port. The models of EndpointSlice readers (see `rules`) ignore all other ports.
pub(super) const PORT_NAME: &str = "http";

/// A namespace with one Service, and a Node of the same name that it can lose. It has its own connection, so that the tests of several namespaces can run concurrently.
pub(super) struct Objects {
    client: Client,
    namespace: String,
    pub workload: Workload,
}

impl Objects {
    pub(super) async fn create(server: &ApiServer, namespace: String) -> Self {
        server.send("POST", "/api/v1/namespaces", &json!({"metadata": {"name": namespace}})).await.unwrap();
        server.send("POST", "/api/v1/nodes", &json!({"metadata": {"name": namespace}})).await.unwrap();
        let objects =
            Self { client: Client::new(server.target.clone()), namespace, workload: Workload::default() };
        objects.send("POST", "services", &service_with(objects.workload.ports)).await;
        objects
    }

    pub(super) async fn change_to(&mut self, workload: &Workload) {
        let old = std::mem::replace(&mut self.workload, workload.clone());
        if old.ports != workload.ports {
            self.send("PATCH", "services/web", &service_with(workload.ports)).await;
        }
        if workload.is_selector_removed && !old.is_selector_removed {
            self.remove_selector().await;
        }
        if workload.is_node_lost && !old.is_node_lost {
            let path = format!("/api/v1/nodes/{}", self.namespace);
            assert_eq!(self.client.call("DELETE", &path, &Value::Null).await.unwrap().0, 200);
        }
        for (_, pod) in old.pods.iter().filter(|(id, _)| !workload.pods.contains_key(id)) {
            self.delete_pod(pod, 0).await;
        }
        // New pods become ready before old ones terminate.
        for (id, pod) in workload.pods.iter().rev() {
            match old.pods.get(id) {
                Some(before) if before.phase == pod.phase => continue,
                Some(_) => {}
                None => self.create_pod(pod).await,
            }
            match pod.phase {
                Phase::Starting => self.set_ready(pod, "False").await,
                Phase::Ready => self.set_ready(pod, "True").await,
                Phase::Terminating => self.delete_pod(pod, 30).await,
            }
        }
    }

    /// Creates the Service's Endpoints object, and then removes the selector. The test has to create that object itself: it does not run
    /// the Endpoints controller, which would double the number of writes.
    async fn remove_selector(&self) {
        let endpoints = self.workload.endpoints();
        let mut ports = vec![json!({"name": PORT_NAME, "port": endpoints[0].address.port()})];
        ports.extend(self.workload.ports.has_second_port.then(second_port));
        let address = |pod: &Pod| json!({"ip": pod.ip, "targetRef": {"kind": "Pod", "name": pod.name}});
        let addresses: Vec<_> = self.workload.pods.values().map(address).collect();
        let subset = json!({"addresses": addresses, "ports": ports});
        self.send("POST", "endpoints", &json!({"metadata": {"name": "web"}, "subsets": [subset]})).await;
        self.send("PATCH", "services/web", &json!({"spec": {"selector": null}})).await;
    }

    async fn create_pod(&self, pod: &Pod) {
        let ports = json!([{"name": "web", "containerPort": pod.port},
            {"name": "other", "containerPort": pod.port + OTHER_PORT_OFFSET}]);
        let node = if pod.is_on_doomed_node { &self.namespace } else { "node" };
        let object = json!({"metadata": {"name": pod.name, "labels": {"app": "web", "pod-template-hash": pod.hash}},
            "spec": {"nodeName": node, "containers": [{"name": "c", "image": "x", "ports": ports}]}});
        self.send("POST", "pods", &object).await;
    }

    async fn set_ready(&self, pod: &Pod, ready: &str) {
        let status = json!({"status": {"phase": "Running", "podIP": pod.ip, "podIPs": [{"ip": pod.ip}],
            "conditions": [{"type": "Ready", "status": ready}]}});
        self.send("PATCH", &format!("pods/{}/status", pod.name), &status).await;
    }

    async fn delete_pod(&self, pod: &Pod, grace: u32) {
        self.send("DELETE", &format!("pods/{}?gracePeriodSeconds={grace}", pod.name), &Value::Null).await;
    }

    async fn send(&self, method: &str, path: &str, body: &Value) {
        let path = format!("/api/v1/namespaces/{}/{path}", self.namespace);
        let (code, response) = self.client.call(method, &path, body).await.unwrap();
        assert!((200..300).contains(&code), "{method} {path}: {response}");
    }
}

fn second_port() -> Value {
    json!({"name": "metrics", "port": 81})
}

fn service_with(ServicePorts { targets_other_port, has_second_port }: ServicePorts) -> Value {
    let target = if targets_other_port { "other" } else { "web" };
    let mut ports = vec![json!({"name": PORT_NAME, "port": 80, "targetPort": target})];
    ports.extend(has_second_port.then(second_port));
    service("web", &json!({"selector": {"app": "web"}, "ports": ports}))
}
