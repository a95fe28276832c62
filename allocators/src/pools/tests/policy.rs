//! Tests how ServicePools choose and check values, with an `AllocationTracker` as the state of the cluster.

use rstest::rstest;
use serde_json::Value as Json;

use super::*;
use crate::{AllocationTracker, Claim};

pub(super) fn tracker_with(pools: &[ServicePool]) -> AllocationTracker {
    let mut tracker = AllocationTracker::new(ledger().families, ledger().ports);
    tracker.ledger = ledger();
    for pool in pools {
        tracker.set_pool(pool);
    }
    tracker
}

pub(super) fn create(tracker: &mut AllocationTracker, mut service: Service) -> Result<Service, String> {
    let mut rng = StdRng::seed_from_u64(3);
    let mut chooser = Chooser::new(&tracker.pools, &service, &BTreeMap::new(), 0, &mut rng);
    let plan = tracker
        .ledger
        .plan_create_from(&mut service, &mut chooser, PlanOptions::default())
        .map_err(|error| error.to_string())?;
    tracker.move_addresses(&plan.service, &[], &plan.take_addresses, 0);
    tracker.set_service(None, Some(&service), 0);
    Ok(service)
}

pub(super) fn delete(tracker: &mut AllocationTracker, service: &Service) {
    let claim = Claim::of(service);
    tracker.move_addresses(&claim.service, &claim.addresses, &[], 0);
    tracker.set_service(Some(service), None, 0);
}

pub(super) fn node_ports(service: &Service) -> Vec<i32> {
    service
        .spec
        .iter()
        .flat_map(|spec| spec.ports.iter().flatten())
        .filter_map(|port| port.node_port)
        .collect()
}

#[rstest]
#[case::same(json!([{"name": "http", "port": 80}, {"name": "https", "port": 443}]), &[30011, 30017])]
#[case::by_name(json!([{"name": "https", "port": 80}, {"name": "http", "port": 8080}]), &[30017, 30011])]
#[case::by_port(json!([{"name": "tls", "port": 443}, {"name": "web", "port": 80}]), &[30017, 30011])]
#[case::added(json!([{"name": "new", "port": 1}, {"name": "http", "port": 80}, {"name": "tls", "port": 443}]), &[30011, 30017])]
fn recreate_returns_each_node_port_to_the_port_that_had_it(
    #[case] ports: Json,
    #[case] expected: &[i32],
    #[values(false, true)] restart: bool,
) {
    let mut gold =
        pool("gold", json!({"nodePorts": [{"firstPort": 30010, "lastPort": 30019}], "coolDownSeconds": 60}));
    let mut cluster = tracker_with(std::slice::from_ref(&gold));
    let before = json!([{"name": "http", "port": 80, "nodePort": 30011}, {"name": "https", "port": 443, "nodePort": 30017}]);
    let web = create(&mut cluster, service("web", json!({"ports": before}))).unwrap();
    delete(&mut cluster, &web);
    if restart {
        gold.status.get_or_insert_default().cooling_down = cluster.pools.cooling_down("gold", 0, 9);
        let saved = cluster.pools.cooling_ports("gold", 0, 9);
        cluster = tracker_with(&[gold]);
        let unchanged = json!({"ports": [{"name": "http", "port": 80}, {"name": "https", "port": 443}]});
        let by_position = create(&mut cluster.clone(), service("web", unchanged)).unwrap();
        assert_eq!(node_ports(&by_position), [30011, 30017]);
        cluster.pools.restore_ports(saved);
    }
    let after = node_ports(&create(&mut cluster, service("web", json!({"ports": ports}))).unwrap());
    assert!(after.ends_with(expected), "{after:?}");
}

#[test]
fn create_in_a_full_pool_reports_why_each_value_is_unavailable() {
    let reservations = json!([{"address": "10.96.0.128", "namespace": "shop", "name": "checkout"}]);
    let mut cluster = tracker_with(&[pool(
        "gold",
        json!({"addresses": ["10.96.0.128/30"], "coolDownSeconds": 60, "fallback": "Forbidden", "reservations": reservations}),
    )]);
    // A rejected request creates an IPAddress and deletes it again. This must not start a cool-down.
    cluster.set_address("10.96.0.129", 0);
    cluster.remove_address("10.96.0.129", || None, 0);
    let [first, ..] = ["a", "b", "c"].map(|name| create(&mut cluster, service(name, json!({}))).unwrap());
    delete(&mut cluster, &first);
    let error = create(&mut cluster, service("d", json!({}))).unwrap_err();
    assert!(error.contains("(4 in total: 2 used, 1 reserved, 1 cooling down)"), "{error}");
    cluster.set_address("10.96.0.128", 0);
    let error = create(&mut cluster, service("checkout", json!({}))).unwrap_err();
    assert!(error.contains("but is still allocated"), "{error}");
    let mut dns = service("dns", json!({}));
    dns.metadata.namespace = Some("kube-system".into());
    create(&mut cluster, dns).unwrap();
}

#[test]
fn create_takes_the_address_from_a_nested_pool_and_the_node_port_from_the_outer_pool() {
    let all = pool(
        "all",
        json!({"priority": -1, "addresses": ["10.96.0.0/24"], "nodePorts": [{"firstPort": 30005, "lastPort": 30005}]}),
    );
    let mut cluster = tracker_with(&[all, pool("team", json!({"addresses": ["10.96.0.128/32"]}))]);
    assert_eq!(cluster.pools.faults(), []);
    let web = create(&mut cluster, service("web", json!({}))).unwrap();
    assert_eq!((ip(&web).as_str(), port(&web)), ("10.96.0.128", 30005));
    assert_eq!(cluster.pools.availability("all", &cluster.ledger, 0)[&Kind::V4].total_free(), 253);
}

#[rstest]
#[case(Some("gold"), "10.96.0.129", 30001, &[])]
#[case(Some("gold"), "10.96.0.9", 30050, &["OutsidePool", "PortExcluded"])]
#[case(Some("other"), "10.96.0.129", 30020, &["ExclusivePoolViolated", "PoolFallback"])]
#[case(None, "10.96.0.129", 30001, &[])]
#[case(None, "10.96.0.128", 30001, &["ReservationViolated"])]
fn violations_name_each_broken_rule(
    #[case] team: Option<&str>,
    #[case] address: &str,
    #[case] port: u16,
    #[case] expected: &[&str],
) {
    let gold = json!({"addresses": ["10.96.0.128/30"], "fallback": "Forbidden", "exclusive": true,
        "namespaceSelector": {"matchLabels": {"team": "gold"}},
        "reservations": [{"address": "10.96.0.128", "namespace": "shop", "name": "checkout"}]});
    let mut cluster = tracker_with(&[
        pool("gold", gold),
        pool("node-ports", json!({"nodePorts": [{"firstPort": 30000, "lastPort": 30009}]})),
    ]);
    cluster.ledger.ports.set_range(
        "excluded",
        "30050".parse().unwrap(),
        service_api::crds::Role::Excluded,
        None,
    );
    let web = service("web", json!({"clusterIP": address, "ports": [{"port": 80, "nodePort": port}]}));
    let labels = team.map(|team| BTreeMap::from([("team".to_owned(), team.to_owned())]));
    let found =
        Policy { pools: &cluster.pools, ledger: &cluster.ledger, now: 0 }.violations(&web, labels.as_ref());
    assert_eq!(found.iter().map(Violation::reason).collect::<Vec<_>>(), expected);
}

#[rstest]
// The API server's range has 10 ports. Only a NodePortRange with the default name, `kubernetes`, can replace that range.
#[case("more", 10)]
#[case("kubernetes", 95)]
fn effective_lets_only_the_default_node_port_range_replace_the_server_range(
    #[case] name: &str,
    #[case] available: u64,
) {
    let range = serde_json::from_value(
        json!({"metadata": {"name": name}, "spec": {"firstPort": 30005, "lastPort": 30099}}),
    )
    .unwrap();
    let ports = PortLedger::effective("30000-30009".parse().unwrap(), [&range], PortSharing::WithinService);
    assert_eq!(ports.available(), available);
}
