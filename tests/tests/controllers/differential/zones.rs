//! Compares both programs while Nodes in zones come and go. The zones' shares of the CPU apply to the whole cluster, so all Services of a
//! batch share its Nodes and its sequence of edits. After each step, these rules hold for the ready endpoints of each Service:
//!
//! * We list the same pods as upstream.
//! * If upstream gives them hints, so do we.
//!
//! Upstream retries a sync that left a pod out, with a growing delay. It can then sync that Service at any later moment, so a Service that
//! has lost a pod is replaced by a new one.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use service_api::keys::{SERVICE_NAME, TOPOLOGY_MODE, ZONE};
use service_tests::eventually::eventually;
use service_tests::faults::seeds::seeds_in;
use service_tests::servers::api_server::ApiServer;
use tokio::time::{Instant, sleep};

use super::script::batch_of;
use super::{CONTROLLERS, Marker, PATIENCE, QUIET_PERIOD, REPAIR_DELAY, on_both_sides};
use crate::faults::server;
use crate::order::elements;
use crate::readers::Program;

const STEPS: usize = 16;
/// The first letter is the zone. The last two Nodes do not exist at first.
const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "a3", "b3"];
const CORE: &str = "/api/v1/namespaces/zones";

#[derive(Debug, Clone, Copy)]
enum Edit {
    /// Deletes the Node if it exists, and otherwise creates it.
    ToggleNode(&'static str),
    ToggleNodeReady(&'static str),
    /// Adds a pod on this Node to every other Service, beginning with the Service of this index.
    AddPods(&'static str, usize),
}

/// The ready pods of each Service, each with its Node and whether it has hints.
type Published = BTreeMap<String, BTreeMap<String, (String, bool)>>;

struct Cluster {
    servers: [ApiServer; 2],
    /// Whether each existing Node is ready.
    nodes: BTreeMap<&'static str, bool>,
    /// The number of pods of each Service that is compared.
    services: BTreeMap<String, usize>,
    pods: usize,
}

impl Cluster {
    async fn send(&self, method: &str, path: &str, body: &Value) {
        for response in on_both_sides(|side| self.servers[side].send(method, path, body)).await {
            response.unwrap();
        }
    }

    async fn add_service(&mut self, name: String, is_auto: bool, nodes: &[&str]) {
        let service = json!({"metadata": {"name": name, "annotations": is_auto.then(|| json!({TOPOLOGY_MODE: "Auto"}))},
            "spec": {"selector": {"app": name}, "ports": [{"port": 80}], "trafficDistribution": "PreferClose"}});
        for node in nodes {
            self.add_pod(&name, node).await;
        }
        self.send("POST", &format!("{CORE}/services"), &service).await;
    }

    async fn add_pod(&mut self, service: &str, node: &str) {
        self.pods += 1;
        *self.services.entry(service.to_owned()).or_default() += 1;
        let (name, ip) =
            (format!("pod-{}", self.pods), format!("10.2.{}.{}", self.pods / 256, self.pods % 256));
        let pod = json!({"metadata": {"name": name, "labels": {"app": service}},
            "spec": {"nodeName": node, "containers": [{"name": "c", "image": "x"}]}});
        self.send("POST", &format!("{CORE}/pods"), &pod).await;
        let status = json!({"status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}],
            "conditions": [{"type": "Ready", "status": "True"}]}});
        self.send("PATCH", &format!("{CORE}/pods/{name}/status"), &status).await;
    }

    async fn apply(&mut self, edit: Edit) {
        let status = |is_ready| json!({"allocatable": {"cpu": "4"}, "conditions": [{"type": "Ready", "status": if is_ready { "True" } else { "False" }}]});
        match edit {
            Edit::ToggleNode(name) if self.nodes.remove(name).is_some() => {
                self.send("DELETE", &format!("/api/v1/nodes/{name}"), &Value::Null).await;
            }
            Edit::ToggleNode(name) => {
                self.nodes.insert(name, true);
                let node =
                    json!({"metadata": {"name": name, "labels": {ZONE: &name[..1]}}, "status": status(true)});
                self.send("POST", "/api/v1/nodes", &node).await;
            }
            Edit::ToggleNodeReady(name) => {
                let is_ready = !self.nodes[name];
                self.nodes.insert(name, is_ready);
                self.send(
                    "PATCH",
                    &format!("/api/v1/nodes/{name}/status"),
                    &json!({"status": status(is_ready)}),
                )
                .await;
            }
            Edit::AddPods(node, first) => {
                for service in self.services.clone().keys().skip(first).step_by(2) {
                    self.add_pod(service, node).await;
                }
            }
        }
    }

    fn draw(&self, rng: &mut StdRng) -> Edit {
        let node = *NODES.choose(rng).unwrap();
        match rng.random_range(0..10) {
            _ if !self.nodes.contains_key(node) => Edit::ToggleNode(node),
            0..6 => Edit::ToggleNode(node),
            6 => Edit::ToggleNodeReady(node),
            _ => Edit::AddPods(node, rng.random_range(0..2)),
        }
    }

    /// Waits until neither program changes a slice any more.
    async fn settle(&self) -> [Published; 2] {
        let read = async || on_both_sides(|side| published(&self.servers[side])).await;
        eventually("controllers that have settled", async || {
            let before = read().await;
            sleep(QUIET_PERIOD).await;
            (read().await == before).then_some(before)
        })
        .await
    }

    /// Creates a Service with a few pods on the existing Nodes.
    async fn add_random_service(&mut self, name: String, rng: &mut StdRng) {
        let existing: Vec<_> = self.nodes.keys().copied().collect();
        let nodes: Vec<_> =
            (0..rng.random_range(2..10)).filter_map(|_| existing.choose(rng).copied()).collect();
        self.add_service(name, rng.random_bool(0.85), &nodes).await;
    }

    /// Replaces the Services of which upstream has left a pod out.
    async fn replace_retried_services(&mut self, upstream: &Published, rng: &mut StdRng) {
        for (name, pods) in self.services.clone() {
            if upstream.get(&name).map_or(0, BTreeMap::len) < pods {
                self.services.remove(&name);
                self.send("DELETE", &format!("{CORE}/services/{name}"), &Value::Null).await;
                self.add_random_service(format!("{name}x"), rng).await;
            }
        }
    }

    fn faults(&self, sides: &[Published; 2]) -> Vec<String> {
        let none = BTreeMap::new();
        let fault = |service: &String| {
            let [upstream, ours] = sides.each_ref().map(|side| side.get(service).unwrap_or(&none));
            let has_same_pods = upstream.keys().eq(ours.keys());
            let lacks_hints =
                upstream.values().zip(ours.values()).any(|(upstream, ours)| upstream.1 && !ours.1);
            (!has_same_pods || lacks_hints)
                .then(|| format!("{service}: upstream lists {upstream:?}, and we list {ours:?}"))
        };
        self.services.keys().filter_map(fault).collect()
    }
}

async fn published(server: &ApiServer) -> Published {
    let path = "/apis/discovery.k8s.io/v1/namespaces/zones/endpointslices";
    let slices = server.send("GET", path, &Value::Null).await.unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let mut published = Published::new();
    for slice in elements(&slices["items"]) {
        let ready = elements(&slice["endpoints"]).filter(|endpoint| endpoint["conditions"]["ready"] != false);
        published.entry(text(&slice["metadata"]["labels"][SERVICE_NAME])).or_default().extend(ready.map(
            |endpoint| {
                (
                    text(&endpoint["targetRef"]["name"]),
                    (text(&endpoint["nodeName"]), !endpoint["hints"].is_null()),
                )
            },
        ));
    }
    published
}

/// Runs one sequence with a Service for each seed. Every sequence begins with the deletion of a Node that overloads the Service `even`.
async fn run(batch: u64, seeds: &[u64]) {
    let servers = on_both_sides(|_| server()).await;
    let mut marker = Marker::create(&servers).await;
    let mut cluster = Cluster { servers, nodes: BTreeMap::new(), services: BTreeMap::new(), pods: 0 };
    cluster.send("POST", "/api/v1/namespaces", &json!({"metadata": {"name": "zones"}})).await;
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut processes = [(0, Program::Upstream), (1, Program::Ours)]
        .map(|(side, program)| program.start(&cluster.servers[side], dirs[side].path(), &[CONTROLLERS]));
    let first_nodes = &NODES[..4];
    for node in first_nodes {
        cluster.apply(Edit::ToggleNode(node)).await;
    }
    // Upstream gives no hints to a Service that it syncs before it has counted the Nodes.
    marker.wait(&cluster.servers).await;
    cluster.add_service("even".to_owned(), true, first_nodes).await;
    for seed in seeds {
        cluster.add_random_service(format!("seed-{seed}"), &mut StdRng::seed_from_u64(*seed)).await;
    }
    let (mut rng, mut applied) = (StdRng::seed_from_u64(batch), Vec::new());
    for step in 0..=STEPS {
        if step > 0 {
            let edit = if step == 1 { Edit::ToggleNode("a2") } else { cluster.draw(&mut rng) };
            cluster.apply(edit).await;
            applied.push(edit);
        }
        marker.wait(&cluster.servers).await;
        let (began, mut sides) = (Instant::now(), cluster.settle().await);
        while began.elapsed() < PATIENCE && !cluster.faults(&sides).is_empty() {
            sides = cluster.settle().await;
        }
        let faults = cluster.faults(&sides);
        assert!(faults.is_empty(), "batch {batch}, after {applied:?}:\n  {}", faults.join("\n  "));
        cluster.replace_retried_services(&sides[0], &mut rng).await;
        marker.wait(&cluster.servers).await;
        // Upstream may sync a Service again a second after a write, and would then see the next step's deletion.
        sleep(REPAIR_DELAY * 3).await;
    }
    for process in &mut processes {
        process.check_running().unwrap();
    }
    println!("{} Services passed {applied:?}", cluster.services.len());
}

#[tokio::test]
#[ignore = "needs kube-apiserver and kube-controller-manager"]
async fn the_pods_of_deleted_nodes_leave_a_service_with_hints_as_with_upstream() {
    let mut batches = BTreeMap::<u64, Vec<u64>>::new();
    for seed in seeds_in("EDIT_SEEDS", 12) {
        batches.entry(batch_of(seed)).or_default().push(seed);
    }
    for (batch, seeds) in batches {
        run(batch, &seeds).await;
    }
}
