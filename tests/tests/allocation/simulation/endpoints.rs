//! The fault simulation's scenario for the EndpointSlice, Endpoints and mirroring controllers. It changes pods, Nodes and Services at
//! random.

use futures::FutureExt as _;
use http::Method;
use rand::RngExt as _;
use serde_json::{Value, json};
use service_controller::controller::ControllerId;
use service_controller_manager::controllers::{ControllerSet, Settings};
use service_lab_apiserver::server::LabConfig;
use service_tests::servers::lab::{SERVICES, service};

use super::faults::Fault;
use super::published::{
    ANCHOR, MANAGED_BY, Published, SCRATCH, SERVICE_NAME, ZONE, is_ready, listed_addresses,
};
use super::run::{Run, Scenario, Start};
use super::server::SLOW_NAMESPACE;

const STEPS: usize = 24;
pub(super) const NAMESPACES: [&str; 2] = ["default", SLOW_NAMESPACE];
/// The Node of the *anchor* pods, which stay ready for the whole run. This Node changes its zone, but is never deleted.
const NODE: &str = "node";
/// A Node that changes its zone, and that is also deleted and recreated.
const SPARE_NODE: &str = "spare";

pub(super) struct Cluster {
    pub(super) run: Run,
    /// The counter that numbers pods and Services. A restore does not reset it, so no name or address is used twice.
    serial: u16,
}

pub(super) async fn simulate(seed: u64, faults: Option<Vec<Fault>>) {
    let (mut rng, mut faults) = Run::seeded(seed, faults);
    let [backlog_at, bulk_change_at, conflicting_writer_at] =
        [Fault::Backlog, Fault::BulkChange, Fault::ConflictingWriter]
            .map(|fault| faults.contains(&fault).then(|| rng.random_range(0..STEPS)));
    // A backlog runs with one worker, so a slow write in one namespace would inevitably delay the other namespace.
    if backlog_at.is_some() {
        faults.retain(|fault| *fault != Fault::SlowNamespace);
    }
    let has_one_worker = backlog_at.is_some() || (!faults.contains(&Fault::SlowNamespace) && rng.random());
    let concurrency = if has_one_worker { 1 } else { 8 };
    let max_endpoints_per_slice = if rng.random() { 2 } else { 100 };
    let program = move |start: Start| {
        let settings = Settings {
            controllers: [ControllerId::Slices, ControllerId::Endpoints, ControllerId::Mirrors].into(),
            max_endpoints_per_slice,
            concurrent_service_endpoint_syncs: concurrency,
            concurrent_endpoint_syncs: concurrency,
            leader_election: start.election,
            ..Settings::default()
        };
        ControllerSet::new(settings)
            .run(start.client, start.shutdown)
            .map(|exit| println!("exit: {exit:?}"))
            .boxed()
    };
    let scenario = Scenario {
        config: LabConfig {
            service_cidrs: ["10.96.0.0/24", "fd00:96::/112"].map(|cidr| cidr.parse().unwrap()).into(),
            ..LabConfig::local()
        },
        invariants: || Box::<Published>::default(),
        program: Box::new(program),
        other_processes: &[],
        // A resource that is listed several times is picked more often for a fault.
        may_lag: &[
            "pods",
            "pods",
            "pods",
            "services",
            "endpoints",
            "endpointslices",
            "endpointslices",
            "nodes",
        ],
        may_be_unreadable: &["nodes", "nodes", "services", "pods", "endpoints", "endpointslices"],
        may_reject_creates: &["endpointslices", "endpointslices", "endpoints"],
    };
    let mut cluster = Cluster { run: Run::new(rng, faults, scenario), serial: 1 };
    cluster.populate().await;
    cluster.run.start_processes();
    for step in 0..STEPS {
        if backlog_at == Some(step) {
            cluster.backlog().await;
        }
        if bulk_change_at == Some(step) {
            cluster.bulk_change().await;
        }
        if conflicting_writer_at == Some(step) {
            cluster.conflicting_writer().await;
        }
        cluster.churn().await;
        cluster.run.step().await;
    }
    // A fresh process would remove the pods of a deleted Node, which a running one may still list.
    if cluster.run.server.state().objects.get("nodes", SPARE_NODE).is_none() {
        cluster.add_node(SPARE_NODE);
    }
    // It would also delete Endpoints that a restore brought back without their Service.
    let has_scratch = cluster.run.server.state().objects.get("services", SCRATCH).is_some();
    if cluster.run.faults.contains(&Fault::Restore) && !has_scratch {
        cluster.add_service("default", "scratch", "web").await;
    }
    cluster.run.settle().await;
    cluster.run.compare_with_a_fresh_process().await;
}

/// A ready pod with an address of each family. Pod number 1 has the address [`ANCHOR`].
fn pod(namespace: &str, name: &str, number: u16, node: &str, labels: &Value) -> Value {
    let [high, low] = number.to_be_bytes();
    let address = format!("10.1.{high}.{low}");
    json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"namespace": namespace, "name": name, "uid": format!("{namespace}-{name}"), "labels": labels},
        "spec": {"nodeName": node, "containers": [{"name": "c", "image": "x"}]},
        "status": {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}, {"ip": format!("fd00:1::{number:x}")}],
            "conditions": [{"type": "Ready", "status": "True"}]}})
}

impl Cluster {
    async fn populate(&mut self) {
        if self.run.faults.contains(&Fault::Mutate) {
            let mut state = self.run.server.state();
            state.trace("fault Mutate");
            state.adds_metadata = true;
            state.protects_annotation = self.run.rng.random();
        }
        self.add_node(NODE);
        self.add_node(SPARE_NODE);
        for namespace in NAMESPACES {
            let anchor = pod(namespace, "anchor", 1, NODE, &json!({"web": "true", "hot": "true"}));
            self.run.server.state().put("pods", anchor);
            self.add_pod(namespace, "web");
            self.add_service(namespace, "web", "web").await;
        }
    }

    fn add_node(&mut self, name: &str) {
        self.serial += 1;
        let metadata = json!({"name": name, "uid": format!("node-{}", self.serial), "labels": {ZONE: "a"}});
        self.run
            .server
            .state()
            .put("nodes", json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata}));
    }

    /// Adds a ready pod with this label, and returns the pod's key.
    pub(super) fn add_pod(&mut self, namespace: &str, label: &str) -> String {
        self.serial += 1;
        let name = format!("{label}-{}", self.serial);
        let node = if label == "web" && self.run.rng.random_bool(0.3) { SPARE_NODE } else { NODE };
        self.run
            .server
            .state()
            .put("pods", pod(namespace, &name, self.serial, node, &json!({label: "true"})));
        format!("{namespace}/{name}")
    }

    /// Creates a Service. The Services `web` and `scratch` randomly get topology hints and two IP families.
    pub(super) async fn add_service(&mut self, namespace: &str, name: &str, label: &str) {
        let mut spec = json!({"clusterIP": "None", "selector": {label: "true"}, "ports": [{"port": 80}]});
        // These Services may lose their selector. A mirror never replaces the pods of a headless Service.
        if name.starts_with("restored-") {
            spec["clusterIP"] = Value::Null;
        }
        if matches!(name, "web" | "scratch") {
            if self.run.rng.random_bool(0.5) {
                spec["trafficDistribution"] = "PreferSameZone".into();
            }
            if self.run.rng.random_bool(0.3) {
                spec["ipFamilyPolicy"] = "RequireDualStack".into();
            }
        }
        let path = format!("/api/v1/namespaces/{namespace}/services");
        let (code, body) = self.run.server.send(Method::POST, &path, &service(name, &spec)).await;
        assert_eq!(code, 201, "{body}");
    }

    pub(super) fn toggle_readiness(&self, pod: &str) {
        self.run.server.state().edit("pods", pod, |pod| {
            pod["status"]["conditions"][0]["status"] = if is_ready(pod) { "False" } else { "True" }.into();
        });
    }

    /// Moves a Node to another zone, or deletes or recreates the spare Node.
    fn change_node(&mut self) {
        let server = self.run.server.clone();
        let name = self.run.pick(&[NODE, SPARE_NODE, SPARE_NODE]).unwrap();
        let exists = server.state().objects.get("nodes", name).is_some();
        if !exists {
            self.add_node(name);
        } else if name == SPARE_NODE && self.run.rng.random() {
            server.state().delete("nodes", name);
        } else {
            server.state().edit("nodes", name, |node| {
                let zone = &mut node["metadata"]["labels"][ZONE];
                *zone = if *zone == "a" { "b" } else { "a" }.into();
            });
        }
    }

    /// Returns a random key among the keys of `resource` that contain `part`.
    pub(super) fn pick(&mut self, resource: &str, part: &str) -> Option<String> {
        let state = self.run.server.state();
        let keys: Vec<_> = state
            .objects
            .all(resource)
            .map(|(key, _)| key.clone())
            .filter(|key| key.contains(part))
            .collect();
        drop(state);
        self.run.pick(&keys)
    }

    async fn churn(&mut self) {
        let (server, pod) = (self.run.server.clone(), self.pick("pods", "/web-"));
        match (self.run.rng.random_range(0..22), pod) {
            (0..5, Some(pod)) => self.toggle_readiness(&pod),
            (5..8, Some(pod)) => server.state().delete("pods", &pod),
            (8, Some(pod)) => server.state().edit("pods", &pod, |pod| {
                pod["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z".into();
            }),
            (9, _) => {
                let resource = self.run.pick(&["endpoints", "endpointslices"]).unwrap();
                if let Some(key) = self.pick(resource, "/web") {
                    server.state().annotate(resource, &key);
                }
            }
            (10, _) => self.delete_slice("/web-"),
            (11, _) => self.restore_from_backup().await,
            (12, _) => self.remove_selector().await,
            (13 | 14, _) => self.change_scratch().await,
            (15 | 16, _) => self.change_node(),
            _ => {
                let namespace = self.run.pick(&NAMESPACES).unwrap();
                self.add_pod(namespace, "web");
            }
        }
    }

    pub(super) fn delete_slice(&mut self, part: &str) {
        if let Some(key) = self.pick("endpointslices", part) {
            self.run.server.state().delete("endpointslices", &key);
        }
    }

    /// Creates a slice without an owner and then its Service, as a backup tool does.
    async fn restore_from_backup(&mut self) {
        self.serial += 1;
        let name = format!("restored-{}", self.serial);
        let labels = json!({SERVICE_NAME: name, MANAGED_BY: "endpointslice-controller.k8s.io"});
        let slice = json!({"metadata": {"name": format!("{name}-old"), "labels": labels}, "addressType": "IPv4",
            "ports": [{"name": "", "port": 80}], "endpoints": [{"addresses": [ANCHOR], "conditions": {"ready": true}}]});
        let path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
        assert_eq!(self.run.server.send(Method::POST, path, &slice).await.0, 201);
        self.add_service("default", &name, "web").await;
    }

    /// Removes the selector of a restored Service. Its slices then keep only the endpoints that are mirrored from its Endpoints object.
    async fn remove_selector(&mut self) {
        let Some(key) = self.pick("services", "/restored-") else { return };
        let endpoints = self.run.server.state().objects.get("endpoints", &key).cloned();
        // The restored slice has no owner. Without a selector, the controller would treat that slice as the user's and never delete it.
        // So the selector is removed only after the controller has replaced the slice.
        let replaced = self.run.server.state().objects.get("endpointslices", &format!("{key}-old")).is_none();
        if replaced && endpoints.is_some_and(|endpoints| listed_addresses(&endpoints).contains_key(ANCHOR)) {
            let (path, patch) = (key.replace("default", SERVICES), json!({"spec": {"selector": null}}));
            assert_eq!(self.run.server.send(Method::PATCH, &path, &patch).await.0, 200);
        }
    }

    /// Edits, deletes or creates [`SCRATCH`], the Service that comes and goes during a run.
    async fn change_scratch(&mut self) {
        let (server, path) = (self.run.server.clone(), SCRATCH.replace("default", SERVICES));
        let exists = server.state().objects.get("services", SCRATCH).is_some();
        let choice = self.run.rng.random_range(0..4);
        if exists && choice == 0 {
            let patch = json!({"spec": {"ports": [{"port": 80, "targetPort": 8000 + self.serial}]}});
            assert_eq!(server.send(Method::PATCH, &path, &patch).await.0, 200);
            return;
        }
        if exists {
            assert_eq!(server.send(Method::DELETE, &path, &json!({})).await.0, 200);
        }
        if !exists || choice == 1 {
            self.add_service("default", "scratch", "web").await;
        }
    }
}
