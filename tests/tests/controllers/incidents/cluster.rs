//! The API server and the controllers that all incident tests share. There are no kubelets, so the tests write the pods' status.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use service_tests::servers::account::Account;
use service_tests::servers::external_controllers::{ExternalControllers, OWN, PODS, SERVICES};
use service_tests::servers::lab::service;

use crate::faults::admission::{Verdict, server_with_webhook};
use crate::faults::service_of;
use crate::reconcile_log::logs;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const CONTROLLERS: &str = "--controllers=endpointslice-controller,endpoints-controller,service-cidr-controller,\
    ip-address-audit-controller,node-port-audit-controller,load-balancer-controller";
/// The Node for pods whose placement does not matter to the test.
pub(super) const NODE: &str = "node";

pub(super) struct Cluster {
    pub(super) controllers: ExternalControllers,
    /// A webhook denies the slice writes of each Service in this map. The value counts the denied writes.
    pub(super) denials: Arc<Mutex<BTreeMap<String, usize>>>,
}

impl Cluster {
    pub(super) async fn start() -> Self {
        let denials = Arc::<Mutex<BTreeMap<String, usize>>>::default();
        let counts = Arc::clone(&denials);
        let server =
            server_with_webhook(move |request| match counts.lock().get_mut(service_of(&request["object"])) {
                Some(count) if request["resource"]["resource"] == "endpointslices" => {
                    *count += 1;
                    Verdict::Deny(403)
                }
                _ => Verdict::Allow,
            })
            .await;
        server.apply(&json!(service_api::crds::load_balancer_definition())).await.unwrap();
        server
            .until("the CRD", &format!("{OWN}/loadbalancerpools"), |list| list["items"].is_array())
            .await
            .unwrap();
        for name in ["node-2", "node-3"] {
            let node = json!({"metadata": {"name": name}, "status": readiness("True")});
            server.send("POST", "/api/v1/nodes", &node).await.unwrap();
        }
        let binary = std::env::var("SCM_BINARY").unwrap_or_else(|_| BINARY.into());
        let flags = ["--leader-elect=false", CONTROLLERS];
        Self {
            controllers: ExternalControllers::on(server, &binary, Account::Admin, &flags).await.unwrap(),
            denials,
        }
    }

    pub(super) async fn create(&self, collection: &str, object: Value) {
        self.controllers.send("POST", collection, &object).await.unwrap();
    }

    pub(super) async fn patch(&self, path: &str, patch: Value) {
        self.controllers.send("PATCH", path, &patch).await.unwrap();
    }

    pub(super) async fn delete(&self, collection: &str, name: &str) {
        let path = format!("{collection}/{name}?gracePeriodSeconds=0");
        self.controllers.send("DELETE", &path, &Value::Null).await.unwrap();
    }

    pub(super) async fn set_status(&self, pod: &str, status: Value) {
        self.patch(&format!("{PODS}/{pod}/status"), json!({"status": status})).await;
    }

    /// Adds the ready pod `APP-NUMBER` with one named port. The pod's address ends in `number`.
    pub(super) async fn add_pod(&self, app: &str, number: u8, node: &str, port: &str) {
        let (name, address) = (format!("{app}-{number}"), format!("10.244.0.{number}"));
        let container = json!({"name": "c", "image": "i", "ports": [{"name": port, "containerPort": 8080}]});
        let spec = json!({"nodeName": node, "containers": [container]});
        self.create(PODS, json!({"metadata": {"name": name, "labels": {"app": app}}, "spec": spec})).await;
        let status = json!({"phase": "Running", "podIP": address, "podIPs": [{"ip": address}],
            "conditions": [{"type": "Ready", "status": "True"}]});
        self.set_status(&name, status).await;
    }

    /// Adds a Service and its pods, and waits until all pods are published. Each entry of `pods` is a pod's number and its Node.
    pub(super) async fn deploy(&self, app: &str, pods: &[(u8, &str)]) {
        for (number, node) in pods {
            self.add_pod(app, *number, node, "http").await;
        }
        let spec = json!({"selector": {"app": app}, "ports": [{"port": 80, "targetPort": "http"}]});
        self.create(SERVICES, service(app, &spec)).await;
        self.until_logged(&[app, &format!("{0} of {0} ready", pods.len())]).await;
    }

    pub(super) async fn until_logged(&self, facts: &[&str]) {
        self.controllers.until_logged(facts).await.unwrap();
    }

    /// Waits for a log line that contains `object` and every string in `facts`. Then asserts that the output of `logs --object` contains
    /// these strings too, and returns that output.
    pub(super) async fn assert_log_explains(&self, object: &str, facts: &[&str]) -> String {
        self.until_logged(&[&[object], facts].concat()).await;
        let (shown, _) = logs(&self.controllers.output(), &["--object", object]);
        println!("$ logs --object {object}\n{shown}");
        for fact in facts {
            assert!(shown.contains(fact), "--object {object} does not show {fact:?}");
        }
        shown
    }
}

/// The status of a pod or a Node with this `Ready` condition.
pub(super) fn readiness(status: &str) -> Value {
    json!({"conditions": [{"type": "Ready", "status": status}]})
}
