//! Sends the edits of a sequence to one API server.

use serde_json::{Value, json};
use service_api::keys::{ENDPOINTS_MANAGED_BY, ENDPOINTS_MANAGER, MANAGED_BY, SKIP_MIRROR};
use service_tests::servers::api_server::ApiServer;
use service_tests::servers::http::Client;

use super::model::{Edit, MANUAL_IP, Model, Service, SliceEdit, Stage, Write, pod_ip};
use crate::order::elements;

/// The address in the slice that the user manages.
const OWN_IP: &str = "198.51.100.9";
/// The address that the user adds to the controller's slice.
const ADDED_IP: &str = "198.51.100.8";
/// The address with which the user overwrites that of a pod.
const CHANGED_IP: &str = "198.51.100.10";

/// A namespace with the Service `web`, its pods and two Nodes of its own.
pub(super) struct Objects {
    client: Client,
    namespace: String,
}

impl Objects {
    pub(super) async fn create(server: &ApiServer, namespace: &str, model: &Model) -> Self {
        let objects = Self { client: Client::new(server.target.clone()), namespace: namespace.to_owned() };
        objects.send("POST", "/api/v1/namespaces", &json!({"metadata": {"name": namespace}})).await;
        objects.create_node(0).await;
        objects.create_node(1).await;
        for index in 0..model.pods.len() {
            objects.create_pod(index, model).await;
        }
        objects.send("POST", &objects.core("services"), &manifest(model.service)).await;
        objects
    }

    /// Makes an edit. `model` already includes it, and `slice` is the target of an edit of a slice.
    pub(super) async fn apply(&self, edit: Edit, model: &Model, slice: &Value) {
        match edit {
            Edit::Select(_)
            | Edit::RemoveSelector
            | Edit::ToggleExternalName
            | Edit::ToggleNodePort
            | Edit::ToggleLocal
            | Edit::TogglePublishNotReady
            | Edit::ToggleSkipMirror
            | Edit::ToggleNamedTarget
            | Edit::ToggleSecondPort
            | Edit::RenamePort => {
                self.send("PATCH", &self.core("services/web"), &manifest(model.service)).await;
            }
            Edit::WriteEndpoints(write) => self.write_endpoints(write, model).await,
            Edit::DeleteEndpoints => self.send("DELETE", &self.core("endpoints/web"), &Value::Null).await,
            Edit::Slice(edit) => self.edit_slice(edit, slice).await,
            Edit::CreateOwnSlice => {
                let labels = json!({"kubernetes.io/service-name": "web", MANAGED_BY: "user"});
                let slice = json!({"metadata": {"generateName": "own-", "labels": labels}, "addressType": "IPv4",
                    "ports": [{"name": "http", "port": 8080}], "endpoints": [{"addresses": [OWN_IP]}]});
                self.send("POST", &self.slices(), &slice).await;
            }
            Edit::DeleteNodes => {
                self.delete_node(0).await;
                self.delete_node(1).await;
            }
            Edit::RegisterNode => {
                self.delete_node(0).await;
                self.create_node(0).await;
            }
            Edit::LabelZone => {
                let labels = json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "a"}}});
                self.send_if_exists("PATCH", &self.node_path(0), &labels).await;
            }
            Edit::AddPod => self.create_pod(model.pods.len() - 1, model).await,
            Edit::ToggleReady(index) | Edit::Finish(index) => self.set_status(index, model).await,
            Edit::Relabel(index) => {
                let labels = json!({"metadata": {"labels": {"app": model.pods[index].app}}});
                self.send("PATCH", &self.pod_path(index, ""), &labels).await;
            }
            // There is no kubelet, so the pod stays.
            Edit::Terminate(index) => self.send("DELETE", &self.pod_path(index, ""), &Value::Null).await,
            Edit::DeletePod(index) => {
                self.send("DELETE", &self.pod_path(index, "?gracePeriodSeconds=0"), &Value::Null).await;
            }
            Edit::Restart => {}
        }
    }

    async fn edit_slice(&self, edit: SliceEdit, slice: &Value) {
        let path = format!("{}/{}", self.slices(), slice["metadata"]["name"].as_str().unwrap());
        let added = json!({"addresses": [ADDED_IP]});
        let patch = match edit {
            SliceEdit::AddAddress => {
                json!({"endpoints": elements(&slice["endpoints"]).chain([&added]).collect::<Vec<_>>()})
            }
            SliceEdit::ChangeAddress => {
                let mut endpoints: Vec<_> = elements(&slice["endpoints"]).cloned().collect();
                let ready = endpoints.iter_mut().filter(|endpoint| endpoint["conditions"]["ready"] != false);
                if let Some(endpoint) = ready.min_by_key(|endpoint| endpoint["addresses"].to_string()) {
                    endpoint["addresses"] = json!([CHANGED_IP]);
                }
                json!({"endpoints": endpoints})
            }
            SliceEdit::TakeOver => json!({"metadata": {"labels": {MANAGED_BY: "user"}}}),
            SliceEdit::DeleteWithFinalizer => json!({"metadata": {"finalizers": ["example.com/hold"]}}),
            SliceEdit::Delete => json!({}),
        };
        self.send("PATCH", &path, &patch).await;
        if matches!(edit, SliceEdit::Delete | SliceEdit::DeleteWithFinalizer) {
            self.send("DELETE", &path, &Value::Null).await;
        }
    }

    /// Updates the Endpoints, or creates them if they are missing.
    async fn write_endpoints(&self, write: Write, model: &Model) {
        let ips = [MANUAL_IP.to_owned()].into_iter().chain((write == Write::PatchWithPod).then(|| pod_ip(0)));
        let addresses: Vec<_> = ips.map(|ip| json!({"ip": ip})).collect();
        let ports = model.manual_ports.iter().flatten().zip(8080..);
        let ports: Vec<_> = ports.map(|(name, port)| json!({"name": name, "port": port})).collect();
        let mut endpoints =
            json!({"metadata": {"name": "web"}, "subsets": [{"addresses": addresses, "ports": ports}]});
        if write == Write::Export {
            endpoints["metadata"]["labels"] = json!({ENDPOINTS_MANAGED_BY: ENDPOINTS_MANAGER});
        }
        let method = if matches!(write, Write::Replace | Write::Export) { "PUT" } else { "PATCH" };
        if !self.send_if_exists(method, &self.core("endpoints/web"), &endpoints).await {
            self.send("POST", &self.core("endpoints"), &endpoints).await;
        }
    }

    async fn create_pod(&self, index: usize, model: &Model) {
        let ports = (index != 1).then(|| json!([{"name": "web", "containerPort": 8000}]));
        let pod = json!({"metadata": {"name": format!("pod-{index}"), "labels": {"app": model.pods[index].app}},
            "spec": {"nodeName": self.node_name(index % 2), "containers": [{"name": "c", "image": "x", "ports": ports}]}});
        self.send("POST", &self.core("pods"), &pod).await;
        self.set_status(index, model).await;
    }

    async fn set_status(&self, index: usize, model: &Model) {
        let (pod, ip) = (model.pods[index], pod_ip(index));
        let phase = if pod.stage == Stage::Finished { "Succeeded" } else { "Running" };
        let status = json!({"status": {"phase": phase, "podIP": ip, "podIPs": [{"ip": ip}],
            "conditions": [{"type": "Ready", "status": if pod.is_ready { "True" } else { "False" }}]}});
        self.send("PATCH", &self.pod_path(index, "/status"), &status).await;
    }

    async fn create_node(&self, index: usize) {
        self.send("POST", "/api/v1/nodes", &json!({"metadata": {"name": self.node_name(index)}})).await;
    }

    async fn delete_node(&self, index: usize) {
        self.send_if_exists("DELETE", &self.node_path(index), &Value::Null).await;
    }

    fn node_name(&self, index: usize) -> String {
        format!("{}-{index}", self.namespace)
    }

    fn node_path(&self, index: usize) -> String {
        format!("/api/v1/nodes/{}", self.node_name(index))
    }

    fn pod_path(&self, index: usize, suffix: &str) -> String {
        self.core(&format!("pods/pod-{index}{suffix}"))
    }

    fn core(&self, path: &str) -> String {
        format!("/api/v1/namespaces/{}/{path}", self.namespace)
    }

    fn slices(&self) -> String {
        format!("/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices", self.namespace)
    }

    async fn send(&self, method: &str, path: &str, body: &Value) {
        assert!(self.send_if_exists(method, path, body).await, "{method} {path}: not found");
    }

    /// Returns whether the object existed. An earlier edit may have deleted it.
    async fn send_if_exists(&self, method: &str, path: &str, body: &Value) -> bool {
        let (code, response) = self.client.call(method, path, body).await.unwrap();
        assert!((200..300).contains(&code) || code == 404, "{method} {path}: {response}");
        code != 404
    }
}

/// The whole Service. Unset fields are null, so that it also works as a merge patch.
fn manifest(service: Service) -> Value {
    let targets = [if service.has_named_target { json!("web") } else { json!(8080) }, json!(9090)];
    let ports = service.ports().into_iter().zip(targets).zip(80..);
    let ports: Vec<_> = ports
        .map(|((name, target), port)| json!({"name": name, "port": port, "targetPort": target}))
        .collect();
    let mut spec = json!({"selector": service.selector.map(|app| json!({"app": app})), "ports": ports,
        "publishNotReadyAddresses": service.publishes_not_ready, "type": "ClusterIP", "ipFamilyPolicy": "SingleStack",
        "externalName": null, "internalTrafficPolicy": null, "externalTrafficPolicy": null});
    let policy = json!(if service.is_local { "Local" } else { "Cluster" });
    if service.is_external_name {
        (spec["type"], spec["externalName"]) = ("ExternalName".into(), "db.example".into());
        spec["ipFamilyPolicy"] = Value::Null;
    } else if service.is_node_port {
        (spec["type"], spec["externalTrafficPolicy"]) = ("NodePort".into(), policy);
    } else {
        spec["internalTrafficPolicy"] = policy;
        if service.is_headless {
            spec["clusterIP"] = "None".into();
        }
    }
    let labels = json!({SKIP_MIRROR: service.skips_mirror.to_string()});
    json!({"metadata": {"name": "web", "labels": labels}, "spec": spec})
}
