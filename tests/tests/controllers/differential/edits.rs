//! The ordinary edits that a user makes to a Service, its Endpoints, its slices and its Nodes.

use serde_json::{Value, json};
use service_controllers::keys::{MANAGED_BY, SLICE_MANAGER};
use service_tests::servers::api_server::ApiServer;
use service_tests::servers::http::Client;
use service_tests::servers::lab::service;

use crate::order::elements;

/// The pods of each namespace, as their name, their label `app`, their address and the suffix of their Node's name.
pub(super) const PODS: [(&str, &str, &str, &str); 3] =
    [("a", "web", POD_A, "1"), ("b", "web", POD_B, "2"), ("c", "other", "10.1.0.3", "2")];
const POD_A: &str = "10.1.0.1";
const POD_B: &str = "10.1.0.2";
/// The address in the slice that the user manages.
pub(super) const OWN_ADDRESS: &str = "198.51.100.9";
/// The address that the user adds to the controller's slice.
pub(super) const ADDED_ADDRESS: &str = "198.51.100.8";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Edit {
    RemoveSelector,
    ChangeSelector,
    SkipMirror,
    NodePort,
    ExternalName,
    PublishNotReady,
    TargetPort,
    SecondPort,
    RenamePort,
    ReplaceAddresses,
    AddAddress,
    /// Replaces the whole Endpoints object, which removes its labels. Its port has another name than the Service's.
    ReplaceEndpoints,
    DeleteEndpoints,
    /// Writes the Endpoints and removes the selector at once, as `kubectl apply -k` does.
    MoveToEndpoints,
    AddToSlice,
    DeleteSlice,
    TakeOverSlice,
    DeleteSliceWithFinalizer,
    CreateOwnSlice,
    DeleteNodes,
    /// Deletes the first Node if it exists, and creates it again.
    RegisterNode,
    LabelZone,
    PodUnready,
}

impl Edit {
    #[rustfmt::skip]
    pub(super) const ALL: [Self; 23] = [
        Self::RemoveSelector, Self::ChangeSelector, Self::SkipMirror, Self::NodePort, Self::ExternalName, Self::PublishNotReady,
        Self::TargetPort, Self::SecondPort, Self::RenamePort, Self::ReplaceAddresses, Self::AddAddress, Self::ReplaceEndpoints,
        Self::DeleteEndpoints, Self::MoveToEndpoints, Self::AddToSlice, Self::DeleteSlice, Self::TakeOverSlice,
        Self::DeleteSliceWithFinalizer, Self::CreateOwnSlice, Self::DeleteNodes, Self::RegisterNode, Self::LabelZone, Self::PodUnready,
    ];
}

/// A namespace with the Service `web`, three pods and two Nodes of its own.
pub(super) struct Objects {
    client: Client,
    namespace: String,
}

impl Objects {
    pub(super) async fn create(server: &ApiServer, namespace: String) -> Self {
        let objects = Self { client: Client::new(server.target.clone()), namespace };
        objects.send("POST", "/api/v1/namespaces", &json!({"metadata": {"name": objects.namespace}})).await;
        objects.create_node("1").await;
        objects.create_node("2").await;
        for (name, app, ip, node) in PODS {
            let pod = json!({"metadata": {"name": name, "labels": {"app": app}},
                "spec": {"nodeName": objects.node_name(node), "containers": [{"name": "c", "image": "x"}]}});
            objects.send("POST", &objects.core("pods"), &pod).await;
            objects.set_ready(name, ip, "True").await;
        }
        let spec = json!({"selector": {"app": "web"}, "ports": [port("http", 80, 8080)]});
        objects.send("POST", &objects.core("services"), &service("web", &spec)).await;
        objects
    }

    pub(super) async fn apply(&self, edit: Edit) {
        let set_spec = async |spec: Value| self.patch_service(json!({"spec": spec})).await;
        match edit {
            Edit::RemoveSelector => set_spec(json!({"selector": null})).await,
            Edit::ChangeSelector => set_spec(json!({"selector": {"app": "other"}})).await,
            Edit::SkipMirror => {
                self.patch_service(
                    json!({"metadata": {"labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}}}),
                )
                .await;
            }
            Edit::NodePort => set_spec(json!({"type": "NodePort", "externalName": null})).await,
            Edit::ExternalName => {
                set_spec(json!({"type": "ExternalName", "externalName": "db.example"})).await;
            }
            Edit::PublishNotReady => set_spec(json!({"publishNotReadyAddresses": true})).await,
            Edit::TargetPort => set_spec(json!({"ports": [port("http", 80, 8081)]})).await,
            Edit::SecondPort => {
                set_spec(json!({"ports": [port("http", 80, 8080), port("metrics", 81, 9090)]})).await;
            }
            Edit::RenamePort => set_spec(json!({"ports": [port("web", 80, 8080)]})).await,
            Edit::ReplaceAddresses => self.write_endpoints("PATCH", "http", &["198.51.100.7"]).await,
            Edit::AddAddress => self.write_endpoints("PATCH", "http", &[POD_A, POD_B, "198.51.100.7"]).await,
            Edit::ReplaceEndpoints => self.write_endpoints("PUT", "sql", &["198.51.100.7"]).await,
            Edit::DeleteEndpoints => {
                _ = self.send_if_exists("DELETE", &self.core("endpoints/web"), &Value::Null).await;
            }
            Edit::MoveToEndpoints => {
                self.write_endpoints("PATCH", "http", &["198.51.100.7"]).await;
                set_spec(json!({"selector": null})).await;
            }
            Edit::AddToSlice | Edit::DeleteSlice | Edit::TakeOverSlice | Edit::DeleteSliceWithFinalizer => {
                self.edit_slice(edit).await;
            }
            Edit::CreateOwnSlice => {
                let labels = json!({"kubernetes.io/service-name": "web", MANAGED_BY: "user"});
                let slice = json!({"metadata": {"name": "own", "labels": labels}, "addressType": "IPv4",
                    "ports": [{"name": "http", "port": 8080}], "endpoints": [{"addresses": [OWN_ADDRESS]}]});
                self.send("POST", &self.slices(), &slice).await;
            }
            Edit::DeleteNodes => {
                self.delete_node("1").await;
                self.delete_node("2").await;
            }
            Edit::RegisterNode => {
                self.delete_node("1").await;
                self.create_node("1").await;
            }
            Edit::LabelZone => {
                let labels = json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "a"}}});
                self.send_if_exists("PATCH", &self.node_path("1"), &labels).await;
            }
            Edit::PodUnready => self.set_ready("a", POD_A, "False").await,
        }
    }

    /// Edits the slice of the EndpointSlice controller, if an earlier edit has left one.
    async fn edit_slice(&self, edit: Edit) {
        let list = self
            .send(
                "GET",
                &format!("{}?labelSelector={MANAGED_BY}={SLICE_MANAGER}", self.slices()),
                &Value::Null,
            )
            .await;
        let Some(slice) =
            elements(&list["items"]).find(|slice| slice["metadata"]["deletionTimestamp"].is_null())
        else {
            return;
        };
        let path = format!("{}/{}", self.slices(), slice["metadata"]["name"].as_str().unwrap());
        let added = json!({"addresses": [ADDED_ADDRESS]});
        let patch = match edit {
            Edit::AddToSlice => {
                json!({"endpoints": elements(&slice["endpoints"]).chain([&added]).collect::<Vec<_>>()})
            }
            Edit::TakeOverSlice => json!({"metadata": {"labels": {MANAGED_BY: "user"}}}),
            Edit::DeleteSliceWithFinalizer => json!({"metadata": {"finalizers": ["example.com/hold"]}}),
            _ => json!({}),
        };
        self.send("PATCH", &path, &patch).await;
        if matches!(edit, Edit::DeleteSlice | Edit::DeleteSliceWithFinalizer) {
            self.send("DELETE", &path, &Value::Null).await;
        }
    }

    /// Updates the Endpoints, or creates them if they are missing.
    async fn write_endpoints(&self, method: &str, port_name: &str, ips: &[&str]) {
        let addresses: Vec<_> = ips.iter().map(|ip| json!({"ip": ip})).collect();
        let endpoints = json!({"metadata": {"name": "web"},
            "subsets": [{"addresses": addresses, "ports": [{"name": port_name, "port": 8080}]}]});
        if !self.send_if_exists(method, &self.core("endpoints/web"), &endpoints).await {
            self.send("POST", &self.core("endpoints"), &endpoints).await;
        }
    }

    async fn patch_service(&self, patch: Value) {
        self.send("PATCH", &self.core("services/web"), &patch).await;
    }

    async fn set_ready(&self, pod: &str, ip: &str, ready: &str) {
        let status = json!({"status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}],
            "conditions": [{"type": "Ready", "status": ready}]}});
        self.send("PATCH", &self.core(&format!("pods/{pod}/status")), &status).await;
    }

    async fn create_node(&self, suffix: &str) {
        self.send("POST", "/api/v1/nodes", &json!({"metadata": {"name": self.node_name(suffix)}})).await;
    }

    async fn delete_node(&self, suffix: &str) {
        self.send_if_exists("DELETE", &self.node_path(suffix), &Value::Null).await;
    }

    fn node_name(&self, suffix: &str) -> String {
        format!("{}-{suffix}", self.namespace)
    }

    fn node_path(&self, suffix: &str) -> String {
        format!("/api/v1/nodes/{}", self.node_name(suffix))
    }

    fn core(&self, path: &str) -> String {
        format!("/api/v1/namespaces/{}/{path}", self.namespace)
    }

    fn slices(&self) -> String {
        format!("/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices", self.namespace)
    }

    async fn send(&self, method: &str, path: &str, body: &Value) -> Value {
        let (code, response) = self.client.call(method, path, body).await.unwrap();
        assert!((200..300).contains(&code), "{method} {path}: {response}");
        response
    }

    /// Returns whether the object existed. An earlier edit may have deleted it.
    async fn send_if_exists(&self, method: &str, path: &str, body: &Value) -> bool {
        let (code, response) = self.client.call(method, path, body).await.unwrap();
        assert!((200..300).contains(&code) || code == 404, "{method} {path}: {response}");
        code != 404
    }
}

fn port(name: &str, port: u16, target: u16) -> Value {
    json!({"name": name, "port": port, "targetPort": target})
}
