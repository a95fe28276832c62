//! Checks that the allocation, audit, range, pool and ServiceCIDR controllers converge to the same state as a fresh process, whatever the
//! order in which objects arrive. Set `ORDER_SEEDS` to run more orders.

use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request};
use kube::Client;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use service_allocation::Settings;
use service_allocation::ledger::SERVICE_UID;
use service_controller::controller::ControllerId;
use service_controller_manager::controllers as runtime;
use service_lab_apiserver::registry::Allocation;
use service_lab_apiserver::server::LabConfig;
use service_tests::faults::seeds::{quick_or_full, seeds_in};
use service_tests::servers::external_controllers::OWN;
use service_tests::servers::lab::{IP_ADDRESSES, SERVICE_CIDRS, SERVICES, service};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::settings;
use crate::simulation::server::{Connection, Server};
use crate::stored::Stored;

/// How long to wait for the controllers to settle: longer than every grace period and retry delay. The clock is paused, so the wait takes
/// no real time.
const SETTLE_TIME: Duration = Duration::from_mins(3);

/// Starts the controllers under test.
type Spawn = fn(Client, CancellationToken);

/// Running controllers. They stop when this is dropped.
struct Running {
    connection: Arc<Connection>,
    _stop: DropGuard,
}

fn start(server: &Server, spawn: Spawn) -> Running {
    let ((client, connection), stop) = (server.connect("controllers"), CancellationToken::new());
    spawn(client, stop.clone());
    Running { connection, _stop: stop.drop_guard() }
}

fn spawn_ledger(client: Client, stop: CancellationToken) {
    let controllers = [
        ControllerId::Allocation,
        ControllerId::Addresses,
        ControllerId::NodePorts,
        ControllerId::PortRanges,
        ControllerId::Pools,
    ];
    let settings = Settings { controllers: controllers.into(), ..settings() };
    tokio::spawn(crate::run_ledger(client, settings, stop));
}

fn spawn_cidrs(client: Client, stop: CancellationToken) {
    // The grace period runs on the wall clock, which is not paused.
    let settings = runtime::Settings {
        controllers: [ControllerId::Cidrs].into(),
        service_cidr_grace: Duration::ZERO,
        ..runtime::Settings::default()
    };
    tokio::spawn(runtime::ControllerSet::new(settings).run(client, stop));
}

/// Nested, equal and dual-stack ServiceCIDRs, and addresses inside them and at their edges.
fn cidr_backup() -> Vec<(String, Value)> {
    let cidrs = [
        ("outer", json!(["10.97.0.0/16"])),
        ("inner", json!(["10.97.1.0/24"])),
        ("same-as-inner", json!(["10.97.1.0/24"])),
        ("dual", json!(["10.97.2.0/24", "fd00:97::/112"])),
        ("disjoint", json!(["10.98.0.0/24"])),
    ]
    .map(|(name, cidrs)| {
        (SERVICE_CIDRS.to_owned(), json!({"metadata": {"name": name}, "spec": {"cidrs": cidrs}}))
    });
    let addresses =
        ["10.97.0.9", "10.97.1.9", "10.97.1.255", "10.97.2.9", "fd00:97::9", "10.98.0.9"].map(|address| {
            let labels = json!({
                "ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io",
                "ipaddress.kubernetes.io/ip-family": if address.contains(':') { "IPv6" } else { "IPv4" },
            });
            let parent = json!({"group": "", "resource": "services", "namespace": "default", "name": "web"});
            (
                IP_ADDRESSES.to_owned(),
                json!({"metadata": {"name": address, "labels": labels}, "spec": {"parentRef": parent}}),
            )
        });
    cidrs.into_iter().chain(addresses).collect()
}

/// The objects of a backup, each with the path of its collection: Services with and without allocations, IPAddress and NodePort objects
/// without owner references, ranges and pools.
fn backup() -> Vec<(String, Value)> {
    let custom = |kind: &str, name: &str, spec: Value| {
        let object = json!({"apiVersion": "service-control-plane.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        (format!("{OWN}/{}s", kind.to_lowercase()), object)
    };
    let mut objects = vec![
        custom("NodePortRange", "extra", json!({"firstPort": 31000, "lastPort": 31009})),
        custom(
            "NodePortRange",
            "static",
            json!({"firstPort": 30000, "lastPort": 30009, "role": "StaticOnly"}),
        ),
        custom(
            "ServicePool",
            "inner",
            json!({"addresses": ["10.96.0.64/28"], "nodePorts": [{"firstPort": 31000, "lastPort": 31004}]}),
        ),
        custom("ServicePool", "outer", json!({"addresses": ["10.97.0.0/28"]})),
        (
            SERVICE_CIDRS.to_owned(),
            json!({"metadata": {"name": "extra"}, "spec": {"cidrs": ["10.97.0.0/24"]}}),
        ),
    ];
    for n in 2..5 {
        let (name, address, port) = (format!("restored-{n}"), format!("10.96.0.{n}"), 30000 + n);
        let parent = json!({"group": "", "resource": "services", "namespace": "default", "name": name});
        let fixed =
            json!({"type": "NodePort", "clusterIP": address, "ports": [{"port": 80, "nodePort": port}]});
        objects.extend([
            (SERVICES.to_owned(), service(&name, &fixed)),
            (
                SERVICES.to_owned(),
                service(&format!("new-{n}"), &json!({"type": "NodePort", "ports": [{"port": 80}]})),
            ),
            (IP_ADDRESSES.to_owned(), json!({"metadata": {"name": address}, "spec": {"parentRef": parent}})),
            custom("NodePort", &port.to_string(), json!({"parentRef": parent, "protocols": ["TCP"]})),
        ]);
    }
    objects
}

/// Sends a request. As in a restore, it is not an error if the object already exists or is already gone.
async fn send(client: &Client, method: Method, path: &str, body: &Value) {
    let request = Request::builder().method(method).uri(path).header("content-type", "application/json");
    match client.request_text(request.body(body.to_string().into_bytes()).unwrap()).await {
        Err(kube::Error::Api(status)) if [404, 409].contains(&status.code) => {}
        result => drop(result.unwrap()),
    }
}

/// Creates an object. Like kube-apiserver, the lab rejects a Service whose address or port already has a restored IPAddress or NodePort
/// object. So this function deletes such an object first.
async fn create(client: &Client, path: &str, object: &Value) {
    let spec = &object["spec"];
    if let Some(address) = spec["clusterIP"].as_str() {
        let port = &spec["ports"][0]["nodePort"];
        for record in [format!("{IP_ADDRESSES}/{address}"), format!("{OWN}/nodeports/{port}")] {
            let stored: kube::Result<Value> =
                client.request(Request::get(&record).body(Vec::new()).unwrap()).await;
            if stored.is_ok_and(|stored| stored["metadata"]["annotations"][SERVICE_UID].is_null()) {
                send(client, Method::DELETE, &record, &json!({})).await;
            }
        }
    }
    send(client, Method::POST, path, object).await;
}

pub(crate) fn seeds(default: u64) -> std::ops::Range<u64> {
    seeds_in("ORDER_SEEDS", default)
}

/// Replaces each object twice in a random order, with pauses, relists and restarts in between.
///
/// Each replacement deletes the object. `recreate_probability` is the chance that the object is then recreated under a new UID. At the end,
/// this function asserts that freshly started controllers write nothing. Returns the API server.
async fn replace_in_random_order(
    seed: u64,
    spawn: Spawn,
    objects: &[(String, Value)],
    recreate_probability: f64,
) -> Server {
    let mut rng = StdRng::seed_from_u64(seed);
    let service_cidrs = vec!["10.96.0.0/24".parse().unwrap()];
    let lab = Server::new(
        LabConfig { service_cidrs, allocation: Allocation::Reconcile, ..LabConfig::local() },
        seed,
    );
    let (client, mut running) = (lab.client(), start(&lab, spawn));
    let mut objects = [objects, objects].concat();
    objects.shuffle(&mut rng);
    for (path, object) in &objects {
        let name = object["metadata"]["name"].as_str().unwrap();
        send(&client, Method::DELETE, &format!("{path}/{name}"), &json!({})).await;
        if rng.random_bool(recreate_probability) {
            create(&client, path, object).await;
        }
        match rng.random_range(0..16) {
            0 => {
                drop(running);
                running = start(&lab, spawn);
            }
            1..4 => sleep(Duration::from_secs(3)).await,
            4..8 => sleep(Duration::from_millis(10)).await,
            8 => running
                .connection
                .watches
                .lock()
                .values()
                .filter(|_| rng.random())
                .for_each(CancellationToken::cancel),
            _ => {}
        }
    }
    sleep(SETTLE_TIME).await;
    drop(running);
    let fresh = start(&lab, spawn);
    sleep(SETTLE_TIME).await;
    assert_eq!(*fresh.connection.writes.lock(), [""; 0], "seed {seed}");
    lab
}

#[tokio::test(start_paused = true)]
async fn any_order_converges_to_the_state_of_a_fresh_controller() {
    for seed in seeds(quick_or_full(2, 8)) {
        let lab = replace_in_random_order(seed, spawn_ledger, &backup(), 1.0).await;
        assert_eq!(Stored::read(&lab.client()).await.violations(), [""; 0], "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn any_order_of_service_cidrs_converges_to_the_state_of_a_fresh_controller() {
    let mut blocked = 0;
    for seed in seeds(quick_or_full(8, 32)) {
        let lab = replace_in_random_order(seed, spawn_cidrs, &cidr_backup(), 0.8).await;
        let list: Value =
            lab.client().request(Request::get(SERVICE_CIDRS).body(Vec::new()).unwrap()).await.unwrap();
        for cidr in list["items"].as_array().unwrap() {
            let terminating = cidr["metadata"]["deletionTimestamp"].is_string();
            let ready = if terminating { "False" } else { "True" };
            assert_eq!(cidr["status"]["conditions"][0]["status"], ready, "seed {seed}: {cidr}");
            assert!(cidr["metadata"]["finalizers"][0].is_string(), "seed {seed}: {cidr}");
            blocked += usize::from(terminating);
        }
    }
    assert!(blocked > 0, "no seed ended with a ServiceCIDR whose deletion is blocked by addresses");
}
