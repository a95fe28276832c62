//! Tests that service-allocation-controller allocates and releases the IP addresses and node ports of Services when the API server does not
//! do so itself. This must also work if the leader is killed at any write, or if two replicas lead concurrently.
//!
//! In these tests, a *value* is a cluster IP or a node port, and the *lab* is our own API server.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod admission;
mod agreement;
mod audits;
mod failed_writes;
mod ledger_on_any_server;
mod ledger_on_kube_apiserver;
mod load_balancer;
mod modes;
mod order_independence;
mod orders;
mod rejections;
mod requests;
mod simulation;
mod stored;
mod webhook;
mod webhook_of_a_server;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::{Method, Request};
use k8s_openapi::api::core::v1::{Event, Service, ServiceSpec};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::client::Body;
use kube::{Api, Client};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use service_allocation::Settings;
use service_controller::controller::ControllerId;
use service_controller_manager::controllers::{self as runtime, ControllerSet};
use service_lab_apiserver::registry::Allocation;
use service_lab_apiserver::server::{LabConfig, Portless};
use service_tests::faults::seeds::quick_or_full;
use stored::{Stored, wait_until_consistent};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

/// Opens an in-process lab API server that does not allocate cluster IPs or node ports itself.
fn lab(cidrs: &[&str], ports: &str) -> Portless {
    let config = LabConfig {
        service_cidrs: cidrs.iter().map(|cidr| cidr.parse().unwrap()).collect(),
        node_ports: ports.parse().unwrap(),
        allocation: Allocation::Reconcile,
        ..LabConfig::local()
    };
    Portless::open(&config).unwrap()
}

fn client(lab: &Portless) -> Client {
    Client::new(unauthenticated_router(lab), "default")
}

/// Returns the lab's API as a tower service that needs no token.
fn unauthenticated_router(lab: &Portless) -> axum::Router {
    Portless::trusting(lab)
}

fn settings() -> Settings {
    Settings { controllers: [ControllerId::Allocation].into(), ..Settings::default() }
}

/// Runs only the controllers of the ledger, without an election or a rate limit.
async fn run_ledger(client: Client, settings: Settings, shutdown: CancellationToken) {
    let shared =
        runtime::Settings { controllers: [].into(), kube_api_qps: 0.0, ..runtime::Settings::default() };
    let set = ControllerSet { ledger: Some(settings), ..ControllerSet::new(shared) };
    Box::pin(set.run(client, shutdown)).await.unwrap();
}

/// Starts the allocation controller as the leader, without an election.
fn start_leader(client: Client) -> JoinHandle<()> {
    tokio::spawn(run_ledger(client, settings(), CancellationToken::new()))
}

fn service(name: &str, spec: &Value) -> Service {
    serde_json::from_value(json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec})).unwrap()
}

#[tokio::test]
async fn every_type_of_service_gets_and_releases_its_values() {
    let lab = lab(&["10.96.0.0/24", "fd00:10:96::/112"], "30000-30019");
    let (client, leader) = (client(&lab), start_leader(client(&lab)));
    let services: Api<Service> = Api::namespaced(client.clone(), "default");
    let ports =
        json!([{"name": "a", "port": 53, "protocol": "TCP"}, {"name": "b", "port": 53, "protocol": "UDP"}]);
    for (name, spec) in [
        ("plain", json!({"ports": [{"port": 80}]})),
        ("dual", json!({"ports": [{"port": 80}], "ipFamilyPolicy": "RequireDualStack"})),
        ("ipv6", json!({"ports": [{"port": 80}], "ipFamilies": ["IPv6"]})),
        ("requested-ip", json!({"ports": [{"port": 80}], "clusterIP": "10.96.0.77"})),
        ("headless", json!({"ports": [{"port": 80}], "clusterIP": "None"})),
        ("external", json!({"type": "ExternalName", "externalName": "example.com"})),
        ("dns", json!({"type": "NodePort", "ports": ports})),
        ("local", json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"port": 80}]})),
        (
            "no-node-ports",
            json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": [{"port": 80}]}),
        ),
    ] {
        services.create(&PostParams::default(), &service(name, &spec)).await.unwrap();
    }
    tokio::time::timeout(
        Duration::from_secs(20),
        until(&services, "local", |s| {
            s.spec.as_ref().unwrap().health_check_node_port.is_some_and(|port| port != 0)
        }),
    )
    .await
    .unwrap();
    let spec = async |name: &str| services.get(name).await.unwrap().spec.unwrap();
    until(&services, "no-node-ports", |s| s.spec.as_ref().unwrap().cluster_ip.is_some()).await;
    assert_eq!(spec("dual").await.cluster_ips.unwrap().len(), 2);
    assert!(spec("ipv6").await.cluster_ip.unwrap().starts_with("fd00:"));
    assert_eq!(spec("requested-ip").await.cluster_ip.unwrap(), "10.96.0.77");
    let dns = spec("dns").await.ports.unwrap();
    assert_eq!(dns[0].node_port, dns[1].node_port, "TCP and UDP should share one node port");
    assert!(spec("no-node-ports").await.ports.unwrap()[0].node_port.is_none());

    // After these updates, some Services need new addresses or node ports, and other Services release the ones that they have.
    let patch = async |name: &str, spec: Value| {
        let patch = Patch::Merge(json!({"spec": spec}));
        services.patch(name, &PatchParams::default(), &patch).await.unwrap();
    };
    patch("plain", json!({"type": "NodePort"})).await;
    patch("dual", json!({"ipFamilyPolicy": "SingleStack"})).await;
    patch("local", json!({"type": "ClusterIP", "externalTrafficPolicy": null})).await;
    patch("external", json!({"type": "ClusterIP", "externalName": null, "ports": [{"port": 80}]})).await;
    patch(
        "requested-ip",
        json!({"type": "ExternalName", "externalName": "example.com", "clusterIP": null, "clusterIPs": null}),
    )
    .await;
    until(&services, "plain", |s| s.spec.as_ref().unwrap().ports.as_ref().unwrap()[0].node_port.is_some())
        .await;
    let stored = wait_until_consistent(&client).await;
    assert!(!stored.addresses.iter().any(|address| address.metadata.name.as_deref() == Some("10.96.0.77")));
    for name in
        ["plain", "dual", "ipv6", "dns", "local", "no-node-ports", "external", "requested-ip", "headless"]
    {
        services.delete(name, &DeleteParams::default()).await.unwrap();
    }
    let remaining = wait_until_consistent(&client).await;
    assert_eq!(
        (remaining.addresses.len(), remaining.ports.len()),
        (1, 0),
        "only the address of default/kubernetes is left"
    );
    leader.abort();
}

async fn until(services: &Api<Service>, name: &str, is_expected: impl Fn(&Service) -> bool) {
    for _ in 0..2000 {
        if is_expected(&services.get(name).await.unwrap()) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("{name}: {:#?}", services.get(name).await.unwrap().spec);
}

#[tokio::test]
async fn a_request_for_an_allocated_value_is_rejected() {
    let lab = lab(&["10.96.0.0/28"], "30000-30001");
    let (client, leader) = (client(&lab), start_leader(client(&lab)));
    let services: Api<Service> = Api::namespaced(client.clone(), "default");
    let node_port_spec = |port: i32| json!({"type": "NodePort", "clusterIP": "10.96.0.5", "ports": [{"port": 80, "nodePort": port}]});
    services.create(&PostParams::default(), &service("a", &node_port_spec(30001))).await.unwrap();
    let error = services
        .create(&PostParams::default(), &service("b", &node_port_spec(30000)))
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("failed to allocate IP 10.96.0.5: provided IP is already allocated"), "{error}");
    let same_port = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30001}]});
    let error =
        services.create(&PostParams::default(), &service("b", &same_port)).await.unwrap_err().to_string();
    assert!(error.contains("provided port is already allocated"), "{error}");
    wait_until_consistent(&client).await;
    leader.abort();
}

#[tokio::test]
async fn a_full_range_is_reported_and_recovers_after_a_release() {
    let lab = lab(&["10.96.0.0/29"], "30000-30001");
    let (client, leader) = (client(&lab), start_leader(client(&lab)));
    let services: Api<Service> = Api::namespaced(client.clone(), "default");
    let node_port_spec =
        json!({"type": "NodePort", "ports": [{"name": "a", "port": 80}, {"name": "b", "port": 81}]});
    services.create(&PostParams::default(), &service("holds-all-ports", &node_port_spec)).await.unwrap();
    until(&services, "holds-all-ports", |s| {
        s.spec.as_ref().unwrap().ports.as_ref().unwrap()[1].node_port.is_some()
    })
    .await;
    services.create(&PostParams::default(), &service("lacks-ports", &node_port_spec)).await.unwrap();
    let event_about = async |name: &str| {
        let events = Api::<Event>::all(client.clone());
        for _ in 0..2000 {
            let all = events.list(&ListParams::default()).await.unwrap().items;
            let mut matching = all.iter().filter(|event| event.involved_object.name.as_deref() == Some(name));
            if let Some(event) = matching.next_back() {
                return (event.reason.clone().unwrap(), event.message.clone().unwrap());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("no Event is about {name}");
    };
    let (reason, message) = event_about("lacks-ports").await;
    assert_eq!(reason, "PortRangeFull");
    assert!(message.contains("range is full") && message.contains("30000-30001"), "{message}");
    for name in ["a", "b", "c", "d"] {
        services
            .create(&PostParams::default(), &service(name, &json!({"ports": [{"port": 80}]})))
            .await
            .unwrap();
    }
    for name in ["a", "b", "c", "d"] {
        until(&services, name, |s| s.spec.as_ref().unwrap().cluster_ip.is_some()).await;
    }
    services
        .create(&PostParams::default(), &service("lacks-address", &json!({"ports": [{"port": 80}]})))
        .await
        .unwrap();
    let (reason, message) = event_about("lacks-address").await;
    assert_eq!(reason, "ServiceCIDRFull");
    assert!(message.contains("10.96.0.0/29 (ServiceCIDR kubernetes) has 6 of 6"), "{message}");
    services.delete("holds-all-ports", &DeleteParams::default()).await.unwrap();
    services.delete("a", &DeleteParams::default()).await.unwrap();
    wait_until_consistent(&client).await;
    leader.abort();
}

/// Stops a leader at one of its writes: either before the API server receives the write, or before the leader receives the response.
struct KillSwitch {
    /// How many more writes succeed before the leader is stopped.
    writes_left: AtomicUsize,
    after_write: bool,
    triggered: Notify,
}

impl KillSwitch {
    fn new(writes: usize, after_write: bool) -> Arc<Self> {
        Arc::new(Self { writes_left: AtomicUsize::new(writes), after_write, triggered: Notify::new() })
    }

    fn client(self: &Arc<Self>, lab: &Portless) -> Client {
        let (kill_switch, router) = (Arc::clone(self), unauthenticated_router(lab));
        let service = tower::service_fn(move |request: Request<Body>| {
            let (kill_switch, router) = (Arc::clone(&kill_switch), router.clone());
            async move {
                let is_write = request.method() != Method::GET;
                let count_down = || {
                    kill_switch
                        .writes_left
                        .try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1))
                };
                let should_stop = is_write && count_down().unwrap_or(0) == 0;
                if should_stop && !kill_switch.after_write {
                    kill_switch.triggered.notify_one();
                    std::future::pending::<()>().await;
                }
                let response = router.oneshot(request).await;
                if should_stop {
                    kill_switch.triggered.notify_one();
                    std::future::pending::<()>().await;
                }
                response
            }
        });
        Client::new(service, "default")
    }
}

/// Makes one random change as a user would. Rejections are ignored.
async fn make_random_change(services: &Api<Service>, rng: &mut StdRng) {
    let name = format!("s{}", rng.random_range(0..9));
    let node_port_spec =
        json!({"type": "NodePort", "ports": [{"name": "a", "port": 80}, {"name": "b", "port": 81}]});
    match rng.random_range(0..6) {
        0 => drop(
            services.create(&PostParams::default(), &service(&name, &json!({"ports": [{"port": 80}]}))).await,
        ),
        1 => drop(services.create(&PostParams::default(), &service(&name, &node_port_spec)).await),
        2 => drop(services.delete(&name, &DeleteParams::default()).await),
        3 => {
            let ip = format!("10.96.0.{}", rng.random_range(2..15));
            let requested_ip_spec = json!({"clusterIP": ip, "ports": [{"port": 80}]});
            drop(services.create(&PostParams::default(), &service(&name, &requested_ip_spec)).await);
        }
        4 => {
            let patch = Patch::Merge(json!({"spec": {"type": "NodePort"}}));
            drop(services.patch(&name, &PatchParams::default(), &patch).await);
        }
        _ => {
            let patch = Patch::Merge(json!({"spec": {"type": "ClusterIP"}}));
            drop(services.patch(&name, &PatchParams::default(), &patch).await);
        }
    }
}

/// Asserts that every Event names its cause: either a full range, or the Service that already holds a requested address or port. The test
/// fails if an Event reports any other error.
async fn assert_events_name_their_cause(client: &Client) {
    for event in Api::<Event>::all(client.clone()).list(&ListParams::default()).await.unwrap() {
        let (reason, message) = (event.reason.unwrap_or_default(), event.message.unwrap_or_default());
        let expected_text = match reason.as_str() {
            "ServiceCIDRFull" => "10.96.0.0/28 (ServiceCIDR kubernetes) has",
            "PortRangeFull" => "30000-30019",
            "ClusterIPAlreadyAllocated" | "PortAlreadyAllocated" => "was assigned to Service default/s",
            _ => panic!("{reason}: {message}"),
        };
        assert!(message.contains(expected_text), "{reason}: {message}");
    }
}

/// Runs many takeovers under load. Returns how long the last leader took to reach a consistent state, on tokio's clock.
async fn run_takeovers() -> Duration {
    let lab = lab(&["10.96.0.0/28"], "30000-30019");
    let client = client(&lab);
    let seed = rand::rng().random();
    println!("seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let services: Api<Service> = Api::namespaced(client.clone(), "default");
    let stop = CancellationToken::new();
    let (load_services, load_stop, mut load_rng) =
        (services.clone(), stop.clone(), StdRng::seed_from_u64(seed ^ 1));
    let load = tokio::spawn(async move {
        while !load_stop.is_cancelled() {
            make_random_change(&load_services, &mut load_rng).await;
            tokio::task::yield_now().await;
        }
    });
    // Each leader starts before the previous one has stopped, as can happen when a Lease changes hands.
    let mut previous_leader: Option<JoinHandle<()>> = None;
    let mut seen_addresses = BTreeSet::new();
    for _ in 0..quick_or_full(20, 100) {
        let kill_switch = KillSwitch::new(rng.random_range(0..12), rng.random());
        let leader = start_leader(kill_switch.client(&lab));
        kill_switch.triggered.notified().await;
        if let Some(previous) = previous_leader.replace(leader) {
            previous.abort();
        }
        let stored = Stored::read(&client).await;
        assert_eq!(stored.duplicates(), [] as [&str; 0]);
        seen_addresses.extend(stored.addresses.iter().map(kube::ResourceExt::name_any));
    }
    stop.cancel();
    load.await.unwrap();
    previous_leader.unwrap().abort();
    let load_ended_at = Instant::now();
    let last = start_leader(client.clone());
    let stored = wait_until_consistent(&client).await;
    let took = load_ended_at.elapsed();
    assert_events_name_their_cause(&client).await;
    println!(
        "{} Services at the end, {} addresses in all, settled after {took:?}",
        stored.services.len(),
        seen_addresses.len()
    );
    last.abort();
    took
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_takeovers_leave_no_duplicate_or_leak() {
    run_takeovers().await;
}

/// The paused clock does not advance while there is work to do, so it measures only the controllers' own backoffs and delays.
#[tokio::test(start_paused = true)]
async fn after_many_takeovers_no_service_waits_two_seconds_for_its_values() {
    let took = run_takeovers().await;
    assert!(took <= Duration::from_secs(2), "{took:?}");
}

/// Takes Services through a lifecycle that needs every kind of write: their addresses and node ports are allocated, changed and released.
async fn run_lifecycle(services: &Api<Service>) {
    let node_port_spec =
        json!({"type": "NodePort", "ports": [{"name": "a", "port": 80}, {"name": "b", "port": 81}]});
    let dual = json!({"ports": [{"port": 80}], "ipFamilyPolicy": "RequireDualStack"});
    for (name, spec) in [("node-port", &node_port_spec), ("dual", &dual), ("deleted", &node_port_spec)] {
        services.create(&PostParams::default(), &service(name, spec)).await.unwrap();
    }
    let until_spec = async |name: &str, is_expected: fn(&ServiceSpec) -> bool| {
        until(services, name, |s| is_expected(s.spec.as_ref().unwrap())).await;
    };
    until_spec("node-port", |s| s.ports.as_ref().unwrap().iter().all(|port| port.node_port.is_some())).await;
    until_spec("dual", |s| s.cluster_ips.as_ref().is_some_and(|ips| ips.len() == 2)).await;
    until_spec("deleted", |s| s.cluster_ip.is_some()).await;
    for (name, spec) in
        [("node-port", json!({"type": "ClusterIP"})), ("dual", json!({"ipFamilyPolicy": "SingleStack"}))]
    {
        let patch = Patch::Merge(json!({"spec": spec}));
        services.patch(name, &PatchParams::default(), &patch).await.unwrap();
    }
    services.delete("deleted", &DeleteParams::default()).await.unwrap();
}

/// The leader is killed at each of its writes in turn, both before the API server receives the write and before the leader receives the
/// response. The next leader continues from that state.
#[tokio::test(start_paused = true)]
async fn a_crash_at_any_write_is_repaired_by_the_next_leader() {
    let mut writes = 0;
    for after_write in [false, true] {
        for write_index in 0.. {
            let lab = lab(&["10.96.0.0/28", "fd00:10:96::/124"], "30000-30009");
            let client = client(&lab);
            let services: Api<Service> = Api::namespaced(client.clone(), "default");
            let (lifecycle, kill_switch) = (
                {
                    let services = services.clone();
                    tokio::spawn(async move { run_lifecycle(&services).await })
                },
                KillSwitch::new(write_index, after_write),
            );
            let first = start_leader(kill_switch.client(&lab));
            let (mut lifecycle, becomes_consistent) = (lifecycle, async {
                wait_until_consistent(&client).await;
            });
            let triggered = tokio::select! {
                () = kill_switch.triggered.notified() => true,
                lifecycle_result = &mut lifecycle => {
                    lifecycle_result.unwrap();
                    tokio::select! {
                        () = kill_switch.triggered.notified() => true,
                        () = becomes_consistent => false,
                    }
                }
            };
            first.abort();
            if !triggered {
                // The leader finished without being killed, so every write has been tested.
                break;
            }
            writes += 1;
            assert_eq!(Stored::read(&client).await.duplicates(), [] as [&str; 0], "write {write_index}");
            let next = start_leader(client.clone());
            if !lifecycle.is_finished() {
                lifecycle.await.unwrap();
            }
            wait_until_consistent(&client).await;
            next.abort();
        }
    }
    println!("{writes} writes");
    assert!(writes > 20, "{writes}");
}

/// Two replicas lead concurrently, unaware of each other. No address or node port may be allocated twice or leak.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_concurrent_leaders_allocate_no_value_twice() {
    let lab = lab(&["10.96.0.0/28"], "30000-30019");
    let client = client(&lab);
    let leaders = [start_leader(client.clone()), start_leader(client.clone())];
    let seed = rand::rng().random();
    println!("seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let services: Api<Service> = Api::namespaced(client.clone(), "default");
    for i in 0..300 {
        make_random_change(&services, &mut rng).await;
        if i % 10 == 0 {
            assert_eq!(Stored::read(&client).await.duplicates(), [] as [&str; 0]);
        }
    }
    wait_until_consistent(&client).await;
    leaders.iter().for_each(JoinHandle::abort);
}
