//! The scenario of the EndpointSlice, Endpoints and mirroring controllers.

use std::time::Duration;

use futures::FutureExt as _;
use http::Method;
use rand::RngExt as _;
use serde_json::{Value, json};
use service_controllers::controller::Controller;
use service_controllers::runtime::{self, Settings};
use service_lab_apiserver::server::LabConfig;
use service_tests::cluster::{SERVICES, service};
use tokio::time::Instant;

use super::published::{ANCHOR, MANAGED_BY, Published, SCRATCH, SERVICE_NAME, is_ready, listed};
use super::run::{Fault, Run, Scenario, Start};
use super::server::Window;

const STEPS: usize = 24;
const NAMESPACES: [&str; 2] = ["default", "kube-public"];

struct Cluster {
    run: Run,
    /// Numbers pods and Services. A restore does not reset it, so no name or address is used twice.
    serial: u16,
}

pub(super) async fn simulate(seed: u64, faults: Option<Vec<Fault>>) {
    let (mut rng, faults) = Run::seeded(seed, faults);
    let backlog_at = faults.contains(&Fault::Backlog).then(|| rng.random_range(0..STEPS));
    let concurrency = if backlog_at.is_some() || rng.random() { 1 } else { 8 };
    let max_endpoints_per_slice = if rng.random() { 2 } else { 100 };
    let program = move |start: Start| {
        let settings = Settings {
            controllers: [Controller::Slices, Controller::Endpoints, Controller::Mirrors].into(),
            max_endpoints_per_slice,
            concurrent_service_endpoint_syncs: concurrency,
            concurrent_endpoint_syncs: concurrency,
            leader_election: start.election,
            ..Settings::default()
        };
        runtime::start(start.client, settings, start.shutdown).map(|exit| println!("exit: {exit:?}")).boxed()
    };
    let scenario = Scenario {
        config: LabConfig::local(),
        invariants: || Box::<Published>::default(),
        program: Box::new(program),
        others: &[],
        watched: &["pods", "pods", "pods", "services", "endpoints", "endpointslices", "endpointslices"],
        created: &["endpointslices", "endpointslices", "endpoints"],
    };
    let mut cluster = Cluster { run: Run::new(rng, faults, scenario), serial: 1 };
    cluster.populate().await;
    cluster.run.start_processes();
    for step in 0..STEPS {
        if backlog_at == Some(step) {
            cluster.backlog().await;
        }
        cluster.churn().await;
        cluster.run.step().await;
    }
    cluster.run.settle().await;
    cluster.run.compare_with_a_fresh_process().await;
}

fn pod(namespace: &str, name: &str, address: &str, labels: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"namespace": namespace, "name": name, "uid": format!("{namespace}-{name}"), "labels": labels},
        "spec": {"nodeName": "node", "containers": [{"name": "c", "image": "x"}]},
        "status": {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}],
            "conditions": [{"type": "Ready", "status": "True"}]}})
}

impl Cluster {
    async fn populate(&mut self) {
        if self.run.faults.contains(&Fault::Mutate) {
            let mut state = self.run.server.state();
            state.trace("fault Mutate");
            (state.mutates, state.protects) = (true, self.run.rng.random());
        }
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node", "uid": "node"}});
        self.run.server.state().put("nodes", node);
        for namespace in NAMESPACES {
            let anchor = pod(namespace, "anchor", ANCHOR, &json!({"web": "true", "hot": "true"}));
            self.run.server.state().put("pods", anchor);
            self.add_pod(namespace, "web");
            self.add_service(namespace, "web", "web").await;
        }
    }

    /// Returns its key.
    fn add_pod(&mut self, namespace: &str, label: &str) -> String {
        self.serial += 1;
        let (name, [high, low]) = (format!("{label}-{}", self.serial), self.serial.to_be_bytes());
        let pod = pod(namespace, &name, &format!("10.1.{high}.{low}"), &json!({label: "true"}));
        self.run.server.state().put("pods", pod);
        format!("{namespace}/{name}")
    }

    async fn add_service(&self, namespace: &str, name: &str, label: &str) {
        let spec = json!({"clusterIP": "None", "selector": {label: "true"}, "ports": [{"port": 80}]});
        let path = format!("/api/v1/namespaces/{namespace}/services");
        let (code, body) = self.run.server.send(Method::POST, &path, &service(name, &spec)).await;
        assert_eq!(code, 201, "{body}");
    }

    /// The key of a random object whose key contains `part`.
    fn pick(&mut self, resource: &str, part: &str) -> Option<String> {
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
        match (self.run.rng.random_range(0..20), pod) {
            (0..5, Some(pod)) => server.state().edit("pods", &pod, |pod| {
                pod["status"]["conditions"][0]["status"] =
                    if is_ready(pod) { "False" } else { "True" }.into();
            }),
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
            _ => {
                let namespace = self.run.pick(&NAMESPACES).unwrap();
                self.add_pod(namespace, "web");
            }
        }
    }

    fn delete_slice(&mut self, part: &str) {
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

    /// The mirror of the Endpoints then replaces the slices.
    async fn remove_selector(&mut self) {
        let Some(key) = self.pick("services", "/restored-") else { return };
        let endpoints = self.run.server.state().objects.get("endpoints", &key).cloned();
        // Without a selector, a slice that the Service does not own is the user's and stays.
        let replaced = self.run.server.state().objects.get("endpointslices", &format!("{key}-old")).is_none();
        if replaced && endpoints.is_some_and(|endpoints| listed(&endpoints).contains_key(ANCHOR)) {
            let (path, patch) = (key.replace("default", SERVICES), json!({"spec": {"selector": null}}));
            assert_eq!(self.run.server.send(Method::PATCH, &path, &patch).await.0, 200);
        }
    }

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

    /// Three Services change faster than they can be written, for longer than a key may starve. Meanwhile another Service
    /// needs a write, which fails once.
    async fn backlog(&mut self) {
        let (server, namespace) = (self.run.server.clone(), self.run.pick(&NAMESPACES).unwrap());
        for name in ["hot-a", "hot-b", "hot-c"] {
            self.add_service(namespace, name, "hot").await;
        }
        server.state().trace("fault Backlog");
        server.state().windows.insert(Window::Slow, Instant::now() + Duration::from_secs(45));
        for round in 0..64 {
            let pod = self.add_pod(namespace, "hot");
            if round == 8 {
                server.state().fail_once = Some(format!(r#""{SERVICE_NAME}":"web""#));
                match (self.run.rng.random_range(0..3), self.pick("pods", "default/web-")) {
                    (0, Some(pod)) => server.state().delete("pods", &pod),
                    (1, _) => self.delete_slice("default/web-"),
                    _ => drop(self.add_pod("default", "web")),
                }
            }
            self.run.wait(Duration::from_millis(700)).await;
            server.state().delete("pods", &pod);
        }
    }
}
