//! Tests of planning in two steps: the check of a Service's requests, and the choice of its missing cluster IPs and node ports.

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use service_api::crds::Role;

use super::*;
use crate::plan::{PriorAllocations, WholeRanges};

/// The spec after `plan_missing`. `reusable` has the values that an earlier attempt already allocated to the Service.
fn fill_missing(cluster: &Cluster, spec: Value, reusable: &PriorAllocations) -> Result<Value, PlanError> {
    let mut service = service("web", spec);
    let mut rng = StdRng::seed_from_u64(3);
    cluster.ledger.plan_missing(&mut service, reusable, &mut WholeRanges(&mut rng))?;
    Ok(serde_json::to_value(service.spec.unwrap()).unwrap())
}

#[test]
fn plan_missing_keeps_stored_values_and_reuses_earlier_allocations() {
    let cluster = Cluster::new(&["10.96.0.0/24", "fd00::/120"], "30000-30019");
    let reusable = PriorAllocations {
        addresses: vec!["10.96.0.200".parse().unwrap(), "fd00::77".parse().unwrap()],
        ports: vec![30003],
        health_checks: vec![30004],
    };
    let local = json!({
        "type": "LoadBalancer", "externalTrafficPolicy": "Local", "ipFamilyPolicy": "PreferDualStack",
        "clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9"], "ipFamilies": ["IPv4", "IPv6"],
        "ports": [{"name": "a", "port": 53, "protocol": "TCP"}, {"name": "b", "port": 53, "protocol": "UDP"},
            {"name": "c", "port": 80, "nodePort": 30010}],
    });
    let filled = fill_missing(&cluster, local, &reusable).unwrap();
    assert_eq!(filled["clusterIPs"], json!(["10.96.0.9", "fd00::77"]));
    let ports: Vec<&Value> = filled["ports"].as_array().unwrap().iter().map(|p| &p["nodePort"]).collect();
    assert_eq!(ports, [&json!(30003), &json!(30003), &json!(30010)]);
    assert_eq!(filled["healthCheckNodePort"], 30004);
}

#[rstest]
#[case::gained(dual_stack_cluster(), &["IPv4"], &["10.96.0.9"])]
#[case::gained_while_pending(dual_stack_cluster(), &["IPv4"], &[])]
#[case::lost(single_stack_cluster(), &["IPv4", "IPv6"], &["10.96.0.9", "fd00::9"])]
fn plan_missing_does_not_convert_prefer_dual_stack_when_the_cluster_changes_families(
    #[case] cluster: Cluster,
    #[case] families: &[&str],
    #[case] ips: &[&str],
) {
    let spec = json!({
        "type": "NodePort", "ports": [{"port": 80}], "ipFamilyPolicy": "PreferDualStack",
        "ipFamilies": families, "clusterIP": ips.first(), "clusterIPs": ips,
    });
    let filled = fill_missing(&cluster, spec, &PriorAllocations::default()).unwrap();
    assert_eq!(filled["ipFamilies"], json!(families));
    assert_eq!(filled["clusterIPs"].as_array().unwrap().len(), families.len());
    assert!(filled["ports"][0]["nodePort"].is_number(), "{filled}");
}

#[test]
fn plan_missing_defaults_prefer_dual_stack_to_both_families() {
    let filled = fill_missing(
        &dual_stack_cluster(),
        json!({"ipFamilyPolicy": "PreferDualStack"}),
        &PriorAllocations::default(),
    )
    .unwrap();
    assert_eq!(filled["ipFamilies"], json!(["IPv4", "IPv6"]));
}

#[test]
fn plan_missing_leaves_the_service_unchanged_in_a_full_range() {
    let cluster = Cluster::new(&["10.96.0.0/24"], "30000-30000");
    let two_ports =
        json!({"type": "NodePort", "ports": [{"name": "a", "port": 1}, {"name": "b", "port": 2}]});
    let mut service = service("web", two_ports.clone());
    let before = service.clone();
    let mut rng = StdRng::seed_from_u64(3);
    let error = cluster
        .ledger
        .plan_missing(&mut service, &PriorAllocations::default(), &mut WholeRanges(&mut rng))
        .unwrap_err();
    assert!(error.to_string().contains("failed to allocate a nodePort: range is full"), "{error}");
    assert_eq!(service, before);
}

#[rstest]
#[case(json!({"type": "ExternalName", "externalName": "example.com"}))]
#[case(json!({"clusterIP": "None", "clusterIPs": ["None"], "selector": {"a": "b"}}))]
fn plan_missing_gives_no_address_to_a_service_that_needs_none(#[case] spec: Value) {
    let cluster = Cluster::new(&["10.96.0.0/24"], "30000-30019");
    let filled = fill_missing(&cluster, spec, &PriorAllocations::default()).unwrap();
    assert!(filled.get("clusterIP").is_none_or(|ip| ip == "None"), "{filled}");
}

#[test]
fn plan_missing_skips_earlier_allocations_that_the_ranges_no_longer_allow() {
    let mut cluster = Cluster::new(&["10.96.0.0/24"], "30000-30002");
    cluster
        .ledger
        .addresses
        .set_range("old", &["10.97.0.0/24".parse().unwrap()], RangeState::Deleting)
        .unwrap();
    cluster.ledger.ports.set_range("excluded", "30000-30000".parse().unwrap(), Role::Excluded, None);
    cluster.ledger.ports.set_range("static", "30001-30001".parse().unwrap(), Role::StaticOnly, None);
    let reusable = PriorAllocations {
        addresses: vec![ip("10.97.0.50")],
        ports: vec![30000, 30001],
        health_checks: vec![],
    };
    let filled =
        fill_missing(&cluster, json!({"type": "NodePort", "ports": [{"port": 80}]}), &reusable).unwrap();
    assert!(filled["clusterIP"].as_str().unwrap().starts_with("10.96.0."), "{filled}");
    assert_eq!(filled["ports"][0]["nodePort"], 30002);
}

#[test]
fn plan_missing_does_not_share_a_node_port_between_ports_of_the_same_protocol() {
    let cluster = Cluster::new(&["10.96.0.0/24"], "30000-30001");
    let spec = json!({"type": "NodePort", "ports": [
        {"name": "a", "port": 53, "nodePort": 30000},
        {"name": "b", "port": 80, "protocol": "UDP", "nodePort": 30000},
        {"name": "c", "port": 53, "protocol": "UDP"},
    ]});
    assert_eq!(
        fill_missing(&cluster, spec, &PriorAllocations::default()).unwrap()["ports"][2]["nodePort"],
        30001
    );
}

#[test]
fn plan_missing_does_not_use_a_number_and_protocol_that_another_service_holds() {
    let ports = PortLedger::new("30000-30001".parse().unwrap(), PortSharing::PerProtocol);
    let mut cluster = Cluster::with(&["10.96.0.0/24"], ports);
    let other = json!({"type": "NodePort", "ports": [{"port": 9, "protocol": "UDP", "nodePort": 30000}]});
    cluster.create("other", other).unwrap();
    let spec = json!({"type": "NodePort", "ports": [
        {"name": "a", "port": 53, "nodePort": 30000}, {"name": "b", "port": 53, "protocol": "UDP"},
    ]});
    assert_eq!(
        fill_missing(&cluster, spec, &PriorAllocations::default()).unwrap()["ports"][1]["nodePort"],
        30001
    );
}

#[test]
fn check_requests_chooses_nothing_and_accepts_a_full_range() {
    let mut cluster = Cluster::new(&["10.96.0.0/30"], "30000-30000");
    cluster.create("a", json!({"type": "NodePort", "ports": [{"port": 80}]})).unwrap();
    cluster.create("b", json!({})).unwrap();
    let mut spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"port": 80}]});
    let mut pending = service("web", spec.clone());
    cluster.ledger.check_requests(None, &mut pending, &mut WholeRanges(&mut cluster.rng)).unwrap();
    spec["ipFamilies"] = json!(["IPv4"]);
    spec["ipFamilyPolicy"] = json!("SingleStack");
    assert_eq!(pending, service("web", spec));
}

#[rstest]
#[case("RequireDualStack", &["IPv4", "IPv6"])]
#[case("SingleStack", &["IPv6"])]
fn plan_missing_trusts_the_families_that_the_server_stored(#[case] policy: &str, #[case] families: &[&str]) {
    let mut cluster = single_stack_cluster();
    cluster.ledger.addresses.set_range("added", &["fd00::/120".parse().unwrap()], RangeState::Ready).unwrap();
    let spec = json!({"ipFamilyPolicy": policy, "ipFamilies": families});
    let filled = fill_missing(&cluster, spec, &PriorAllocations::default()).unwrap();
    assert!(filled["clusterIPs"][families.len() - 1].as_str().unwrap().starts_with("fd00::"), "{filled}");
}
