//! Tests of the planner. Each test traces packets through the planned table and checks what happens to them.

use rstest::rstest;
use serde_json::{Value, json};
use service_api::address::Family;

use super::{Owners, RuleLayout};
use crate::{
    config::{LocalTraffic, Mode, NodePortAddresses, NodeView, RuleSettings},
    endpoint::{Protocol, ServiceKey},
    names,
    nft::model::NatOrder,
    nft::{
        diff::{Change, Table},
        model::{Container, Key, Side, Statement},
        testing::trace::{Packet, TraceResult, Tracer},
    },
    sync::PlanInputs,
    track::{Cluster, WatchEvent},
};

/// A node `one` in zone `a` at 192.168.7.1, with pods in 10.7.0.0/24, and a Service `demo/web` at 10.96.0.1:80.
struct Fixture {
    cluster: Cluster,
    node: NodeView,
    settings: RuleSettings,
}

fn fixture(spec: &Value, endpoints: &Value) -> Fixture {
    let mut cluster = Cluster::new("one");
    let node = json!({"metadata": {"name": "one", "labels": {"topology.kubernetes.io/zone": "a"}},
        "status": {"addresses": [{"type": "InternalIP", "address": "192.168.7.1"}]}});
    cluster.on_node(WatchEvent::Object(serde_json::from_value(node).unwrap()));
    let cidr = json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ["10.96.0.0/12"]}});
    cluster.on_cidr(WatchEvent::Object(serde_json::from_value(cidr).unwrap()));
    let mut service = json!({"metadata": {"namespace": "demo", "name": "web"}, "status": {},
        "spec": {"clusterIPs": ["10.96.0.1"], "ports": [{"name": "http", "port": 80, "nodePort": 30080}]}});
    for (field, value) in spec.as_object().unwrap() {
        let part = if field == "loadBalancer" { "status" } else { "spec" };
        service[part][field] = value.clone();
    }
    cluster.on_service(WatchEvent::Object(serde_json::from_value(service).unwrap()));
    let slice = json!({"metadata": {"namespace": "demo", "name": "web-1", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"name": "http", "port": 8080}], "endpoints": endpoints});
    cluster.on_slice(WatchEvent::Object(serde_json::from_value(slice).unwrap()));
    let node = NodeView { info: cluster.node().unwrap().clone(), interfaces: Vec::new() };
    let local_traffic = LocalTraffic::ClusterCidrs(vec!["10.7.0.0/16".parse().unwrap()]);
    Fixture { cluster, node, settings: RuleSettings { local_traffic, ..RuleSettings::default() } }
}

impl Fixture {
    fn table(&self, layout: RuleLayout) -> Table {
        PlanInputs { cluster: &self.cluster, node: &self.node, settings: &self.settings }.table(
            layout,
            NatOrder::Standard,
            Family::V4,
        )
    }

    /// Returns the outcomes of a packet for every choice of endpoint. They must be the same in both layouts.
    fn all_outcomes(&self, from: &str, to: &str) -> Vec<String> {
        let [own_chains, shared] = [RuleLayout::KubeProxy, RuleLayout::Shared].map(|layout| {
            let table = self.table(layout);
            let mut all: Vec<String> =
                (0..6).map(|pick| trace_packet(&mut tracer(&table), from, to, pick)).collect();
            all.sort();
            all.dedup();
            all
        });
        assert_eq!(own_chains, shared);
        shared
    }

    /// Adds a younger Service `demo/a` at 10.96.0.2:80 and 192.0.2.5:80, with the endpoint 10.7.5.5.
    fn add_younger_service(&mut self, source_range: &str) {
        self.add_service(
            &json!({"type": "LoadBalancer", "clusterIPs": ["10.96.0.2"], "ports": [{"port": 80}],
            "loadBalancerSourceRanges": [source_range]}),
        );
    }

    fn add_service(&mut self, spec: &Value) {
        let metadata = json!({"namespace": "demo", "name": "a", "creationTimestamp": "2026-01-01T00:00:00Z",
            "labels": {"kubernetes.io/service-name": "a"}});
        let service = json!({"metadata": metadata, "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.5"}]}},
            "spec": spec});
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "ports": [{"port": 80}], "endpoints": [{"addresses": ["10.7.5.5"]}]});
        self.cluster.on_service(WatchEvent::Object(serde_json::from_value(service).unwrap()));
        self.cluster.on_slice(WatchEvent::Object(serde_json::from_value(slice).unwrap()));
    }
}

fn tracer(table: &Table) -> Tracer<'_> {
    // The second address also belongs to the node, but is not listed in its Node object.
    let local = ["192.168.7.1", "192.168.8.1", "127.0.0.1"].map(|ip| ip.parse().unwrap());
    Tracer::new(table, local)
}

/// Traces one packet. `to` is `address:port`, with `/udp` for UDP. The node's own packets have no input interface.
fn trace_packet(tracer: &mut Tracer<'_>, from: &str, to: &str, pick: usize) -> String {
    let (to, protocol) = to.strip_suffix("/udp").map_or((to, Protocol::Tcp), |to| (to, Protocol::Udp));
    let (destination, port) = to.rsplit_once(':').unwrap();
    let is_from_node = ["192.168.7.1", "192.168.8.1", "127.0.0.1"].contains(&from);
    let packet = Packet {
        source: from.parse().unwrap(),
        destination: destination.parse().unwrap(),
        protocol,
        port: port.parse().unwrap(),
        interface: (!is_from_node)
            .then(|| if from.starts_with("10.7.0.") { "cali1" } else { "eth0" }.to_owned()),
    };
    match tracer.send(packet, pick) {
        TraceResult::Unchanged => "unchanged".to_owned(),
        TraceResult::Rejected => "rejected".to_owned(),
        TraceResult::Dropped => "dropped".to_owned(),
        TraceResult::Sent { to, masqueraded: false } => to.ip.to_string(),
        TraceResult::Sent { to, masqueraded: true } => format!("{} masqueraded", to.ip),
    }
}

/// Two ready pods, one on this node and one on another.
fn local_and_remote_endpoints() -> Value {
    json!([{"addresses": ["10.7.0.2"], "nodeName": "one"}, {"addresses": ["10.7.1.2"], "nodeName": "two"}])
}

fn remote_endpoint() -> Value {
    json!([{"addresses": ["10.7.1.2"], "nodeName": "two"}])
}

const POD: &str = "10.7.0.9";
const NODE: &str = "192.168.7.1";
const OUTSIDE: &str = "203.0.113.9";

#[rstest]
#[case::a_pod(POD, "10.96.0.1:80", &["10.7.0.2", "10.7.1.2"])]
#[case::the_node(NODE, "10.96.0.1:80", &["10.7.0.2 masqueraded", "10.7.1.2 masqueraded"])]
#[case::outside(OUTSIDE, "10.96.0.1:80", &["10.7.0.2 masqueraded", "10.7.1.2 masqueraded"])]
#[case::to_itself("10.7.0.2", "10.96.0.1:80", &["10.7.0.2 masqueraded", "10.7.1.2"])]
#[case::wrong_port(POD, "10.96.0.1:81", &["rejected"])]
#[case::wrong_port_from_the_node(NODE, "10.96.0.1:81", &["rejected"])]
#[case::wrong_protocol(POD, "10.96.0.1:80/udp", &["rejected"])]
#[case::unallocated_address(POD, "10.96.0.9:80", &["dropped"])]
#[case::node_port(OUTSIDE, "192.168.7.1:30080", &["10.7.0.2 masqueraded", "10.7.1.2 masqueraded"])]
#[case::node_port_from_a_pod(POD, "192.168.7.1:30080", &["10.7.0.2 masqueraded", "10.7.1.2 masqueraded"])]
#[case::node_port_of_another_address(OUTSIDE, "192.168.8.1:30080", &["unchanged"])]
#[case::node_port_on_loopback("127.0.0.1", "127.0.0.1:30080", &["unchanged"])]
#[case::other_destination(POD, "10.7.1.2:80", &["unchanged"])]
fn a_node_port_service_routes_and_masquerades_each_kind_of_packet(
    #[case] from: &str,
    #[case] to: &str,
    #[case] expected_outcome: &[&str],
) {
    assert_eq!(
        fixture(&json!({"type": "NodePort"}), &local_and_remote_endpoints()).all_outcomes(from, to),
        expected_outcome
    );
}

#[rstest]
#[case(OUTSIDE, "192.168.7.1:30080", &["rejected"])]
#[case(POD, "10.96.0.1:80", &["rejected"])]
#[case(NODE, "10.96.0.1:80", &["rejected"])]
#[case(OUTSIDE, "192.0.2.4:80", &["rejected"])]
fn all_traffic_is_rejected_without_endpoints(
    #[case] from: &str,
    #[case] to: &str,
    #[case] expected_outcome: &[&str],
) {
    let service = json!({"type": "NodePort", "externalIPs": ["192.0.2.4"]});
    assert_eq!(fixture(&service, &json!([])).all_outcomes(from, to), expected_outcome);
    let unready = json!([{"addresses": ["10.7.0.2"], "conditions": {"ready": false, "serving": false}}]);
    assert_eq!(fixture(&service, &unready).all_outcomes(from, to), expected_outcome);
}

#[rstest]
#[case::external_client_gets_local_endpoints(local_and_remote_endpoints(), OUTSIDE, "192.168.7.1:30080", &["10.7.0.2"])]
#[case::pod_gets_all_endpoints(local_and_remote_endpoints(), POD, "192.168.7.1:30080", &["10.7.0.2", "10.7.1.2"])]
#[case::node_gets_all_endpoints(local_and_remote_endpoints(), NODE, "192.168.7.1:30080", &["10.7.0.2 masqueraded", "10.7.1.2 masqueraded"])]
#[case::cluster_ip_is_unaffected(local_and_remote_endpoints(), POD, "10.96.0.1:80", &["10.7.0.2", "10.7.1.2"])]
#[case::no_local_endpoint(remote_endpoint(), OUTSIDE, "192.168.7.1:30080", &["dropped"])]
#[case::no_local_endpoint_from_a_pod(remote_endpoint(), POD, "192.168.7.1:30080", &["10.7.1.2"])]
#[case::remote_pod_to_itself(local_and_remote_endpoints(), "10.7.1.2", "192.168.7.1:30080", &["10.7.0.2", "10.7.1.2 masqueraded"])]
#[case::external_address(local_and_remote_endpoints(), OUTSIDE, "192.0.2.4:80", &["10.7.0.2"])]
#[case::external_address_without_local_endpoint(remote_endpoint(), OUTSIDE, "192.0.2.4:80", &["dropped"])]
#[case::load_balancer(local_and_remote_endpoints(), OUTSIDE, "192.0.2.5:80", &["10.7.0.2"])]
#[case::load_balancer_from_a_pod(local_and_remote_endpoints(), POD, "192.0.2.5:80", &["10.7.0.2", "10.7.1.2"])]
#[case::load_balancer_in_proxy_mode(local_and_remote_endpoints(), OUTSIDE, "192.0.2.6:80", &["unchanged"])]
fn external_traffic_policy_local_keeps_external_traffic_on_the_node(
    #[case] endpoints: Value,
    #[case] from: &str,
    #[case] to: &str,
    #[case] expected_outcome: &[&str],
) {
    let service = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "externalIPs": ["192.0.2.4"],
        "loadBalancer": {"ingress": [{"ip": "192.0.2.5"}, {"ip": "192.0.2.6", "ipMode": "Proxy"}]}});
    assert_eq!(fixture(&service, &endpoints).all_outcomes(from, to), expected_outcome);
}

#[rstest]
#[case(local_and_remote_endpoints(), POD, "10.96.0.1:80", &["10.7.0.2"])]
#[case(remote_endpoint(), POD, "10.96.0.1:80", &["dropped"])]
#[case(remote_endpoint(), NODE, "10.96.0.1:80", &["dropped"])]
#[case(remote_endpoint(), OUTSIDE, "192.168.7.1:30080", &["10.7.1.2 masqueraded"])]
#[case(json!([]), POD, "10.96.0.1:80", &["rejected"])]
fn internal_traffic_policy_local_keeps_cluster_ip_traffic_on_the_node(
    #[case] endpoints: Value,
    #[case] from: &str,
    #[case] to: &str,
    #[case] expected_outcome: &[&str],
) {
    let service = json!({"type": "NodePort", "internalTrafficPolicy": "Local"});
    assert_eq!(fixture(&service, &endpoints).all_outcomes(from, to), expected_outcome);
}

#[rstest]
#[case("198.51.100.7", "192.0.2.5:80", &["10.7.0.2 masqueraded", "10.7.1.2 masqueraded"])]
#[case(OUTSIDE, "192.0.2.5:80", &["dropped"])]
#[case(POD, "192.0.2.5:80", &["dropped"])]
#[case::node_ports_are_open_to_all(OUTSIDE, "192.168.7.1:30080", &["10.7.0.2 masqueraded", "10.7.1.2 masqueraded"])]
#[case::cluster_ip_is_open_to_all(POD, "10.96.0.1:80", &["10.7.0.2", "10.7.1.2"])]
fn source_ranges_restrict_only_load_balancer_addresses(
    #[case] from: &str,
    #[case] to: &str,
    #[case] expected_outcome: &[&str],
) {
    let service = json!({"type": "LoadBalancer", "loadBalancerSourceRanges": ["198.51.100.0/24"],
        "loadBalancer": {"ingress": [{"ip": "192.0.2.5"}]}});
    assert_eq!(fixture(&service, &local_and_remote_endpoints()).all_outcomes(from, to), expected_outcome);
}

#[test]
fn source_ranges_that_allow_the_node_also_allow_the_load_balancer_address() {
    let service = json!({"type": "LoadBalancer", "loadBalancerSourceRanges": ["192.168.7.0/24"],
        "loadBalancer": {"ingress": [{"ip": "192.0.2.5"}]}});
    let actual = fixture(&service, &local_and_remote_endpoints()).all_outcomes("192.0.2.5", "192.0.2.5:80");
    assert_eq!(actual, ["10.7.0.2 masqueraded", "10.7.1.2 masqueraded"]);
    let open = json!({"type": "LoadBalancer", "loadBalancerSourceRanges": ["0.0.0.0/0"],
        "loadBalancer": {"ingress": [{"ip": "192.0.2.5"}]}});
    assert_eq!(fixture(&open, &local_and_remote_endpoints()).all_outcomes(OUTSIDE, "192.0.2.5:80").len(), 2);
}

/// Builds an endpoint from the last octet of its address, its node, its conditions (`r`eady, `s`erving, `t`erminating) and its hints.
fn endpoint(n: u8, node: &str, conditions: &str, hints: &Value) -> Value {
    json!({"addresses": [format!("10.7.9.{n}")], "nodeName": node, "hints": hints, "conditions": {
        "ready": conditions.contains('r'), "serving": conditions.contains('s'), "terminating": conditions.contains('t')}})
}

#[rstest]
#[case::ready_wins(&[(1, "one", "rs"), (2, "two", "st")], POD, "10.96.0.1:80", &["10.7.9.1"])]
#[case::all_terminating(&[(1, "one", "st"), (2, "two", "st")], POD, "10.96.0.1:80", &["10.7.9.1", "10.7.9.2"])]
#[case::not_serving_is_unused(&[(1, "one", "t"), (2, "two", "t")], POD, "10.96.0.1:80", &["rejected"])]
#[case::unready_and_not_terminating(&[(1, "one", "s")], POD, "10.96.0.1:80", &["rejected"])]
#[case::last_local_is_terminating(&[(1, "one", "st"), (2, "two", "rs")], OUTSIDE, "192.168.7.1:30080", &["10.7.9.1"])]
#[case::no_local_is_serving(&[(1, "one", "t"), (2, "two", "rs")], OUTSIDE, "192.168.7.1:30080", &["dropped"])]
fn terminating_endpoints_are_used_only_without_ready_ones(
    #[case] endpoints: &[(u8, &str, &str)],
    #[case] from: &str,
    #[case] to: &str,
    #[case] expected_outcome: &[&str],
) {
    let endpoints: Vec<_> =
        endpoints.iter().map(|(n, node, conditions)| endpoint(*n, node, conditions, &json!(null))).collect();
    let service = json!({"type": "NodePort", "externalTrafficPolicy": "Local"});
    assert_eq!(fixture(&service, &json!(endpoints)).all_outcomes(from, to), expected_outcome);
}

fn zone_hint(name: &str) -> Value {
    json!({"forZones": [{"name": name}]})
}

fn node_hint(name: &str) -> Value {
    json!({"forNodes": [{"name": name}]})
}

#[rstest]
#[case::this_zone(&[(1, zone_hint("a")), (2, zone_hint("b"))], &["10.7.9.1"])]
#[case::no_endpoint_for_this_zone(&[(1, zone_hint("b")), (2, zone_hint("c"))], &["10.7.9.1", "10.7.9.2"])]
#[case::one_without_a_hint(&[(1, zone_hint("a")), (2, json!(null))], &["10.7.9.1", "10.7.9.2"])]
#[case::this_node(&[(1, node_hint("one")), (2, node_hint("two"))], &["10.7.9.1"])]
#[case::no_endpoint_for_this_node(&[(1, node_hint("two")), (2, node_hint("three"))], &["10.7.9.1", "10.7.9.2"])]
#[case::nodes_before_zones(&[(1, json!({"forNodes": [{"name": "one"}], "forZones": [{"name": "b"}]})),
    (2, json!({"forNodes": [{"name": "two"}], "forZones": [{"name": "a"}]}))], &["10.7.9.1"])]
#[case::zone_hints_if_no_node_hint_matches(&[(1, json!({"forNodes": [{"name": "three"}], "forZones": [{"name": "b"}]})),
    (2, json!({"forNodes": [{"name": "two"}], "forZones": [{"name": "a"}]}))], &["10.7.9.2"])]
fn hints_apply_only_if_all_endpoints_have_them_and_one_matches(
    #[case] hints: &[(u8, Value)],
    #[case] expected_outcome: &[&str],
) {
    let endpoints: Vec<_> = hints.iter().map(|(n, hints)| endpoint(*n, "x", "rs", hints)).collect();
    assert_eq!(fixture(&json!({}), &json!(endpoints)).all_outcomes(POD, "10.96.0.1:80"), expected_outcome);
}

#[test]
fn an_endpoint_that_is_not_ready_needs_no_hint() {
    let endpoints = json!([
        endpoint(1, "x", "rs", &zone_hint("a")),
        endpoint(2, "x", "rs", &zone_hint("b")),
        endpoint(3, "x", "", &json!(null))
    ]);
    assert_eq!(fixture(&json!({}), &endpoints).all_outcomes(POD, "10.96.0.1:80"), ["10.7.9.1"]);
}

#[rstest]
fn a_client_stays_with_its_endpoint(#[values(RuleLayout::KubeProxy, RuleLayout::Shared)] layout: RuleLayout) {
    let service = json!({"type": "NodePort", "sessionAffinity": "ClientIP"});
    let fixture = fixture(&service, &local_and_remote_endpoints());
    let table = fixture.table(layout);
    let mut packet_tracer = tracer(&table);
    assert_eq!(trace_packet(&mut packet_tracer, POD, "10.96.0.1:80", 1), "10.7.1.2");
    assert_eq!(trace_packet(&mut packet_tracer, POD, "10.96.0.1:80", 0), "10.7.1.2");
    assert_eq!(trace_packet(&mut packet_tracer, POD, "192.168.7.1:30080", 0), "10.7.1.2 masqueraded");
    assert_eq!(trace_packet(&mut packet_tracer, "10.7.0.8", "10.96.0.1:80", 0), "10.7.0.2");
    assert!(table.affinity().all(|set| set.timeout == 10_800));
}

#[rstest]
fn services_share_no_set_of_clients(#[values(RuleLayout::KubeProxy, RuleLayout::Shared)] layout: RuleLayout) {
    let service =
        json!({"type": "NodePort", "sessionAffinity": "ClientIP", "externalTrafficPolicy": "Local"});
    let mut fixture = fixture(&service, &local_and_remote_endpoints());
    fixture.add_service(
        &json!({"clusterIPs": ["10.96.0.2"], "ports": [{"port": 80}], "sessionAffinity": "ClientIP"}),
    );
    let table = fixture.table(layout);
    let sets_of = |service| table.affinity().filter(|set| set.name.contains(service)).count();
    let web_sets = if layout == RuleLayout::Shared { 1 } else { 2 };
    assert_eq!([sets_of("demo/web/"), sets_of("demo/a/")], [web_sets, 1]);
}

#[test]
fn a_terminating_pod_does_not_hide_a_new_pod_with_the_same_address() {
    let endpoints = json!([{"addresses": ["10.7.0.2"], "nodeName": "one"},
        {"addresses": ["10.7.0.2"], "nodeName": "one", "conditions": {"ready": false, "serving": true, "terminating": true}}]);
    assert_eq!(fixture(&json!({}), &endpoints).all_outcomes(POD, "10.96.0.1:80"), ["10.7.0.2"]);
}

#[rstest]
#[case(NodePortAddresses::All, "192.168.8.1:30080", 2)]
#[case(NodePortAddresses::All, "127.0.0.1:30080", 1)]
#[case(NodePortAddresses::In(vec!["192.168.8.0/24".parse().unwrap()]), "192.168.8.1:30080", 2)]
#[case(NodePortAddresses::In(vec!["192.168.8.0/24".parse().unwrap()]), "192.168.7.1:30080", 1)]
#[case(NodePortAddresses::In(vec!["0.0.0.0/0".parse().unwrap()]), "192.168.7.1:30080", 2)]
fn node_ports_are_served_only_on_the_selected_addresses(
    #[case] addresses: NodePortAddresses,
    #[case] to: &str,
    #[case] outcome_count: usize,
) {
    let mut fixture = fixture(&json!({"type": "NodePort"}), &local_and_remote_endpoints());
    fixture.settings.node_port_addresses = addresses;
    fixture.node.interfaces =
        ["192.168.7.1", "192.168.8.1", "127.0.0.1"].map(|ip| ip.parse().unwrap()).to_vec();
    let from = if to.starts_with("127.") { "127.0.0.1" } else { OUTSIDE };
    assert_eq!(fixture.all_outcomes(from, to).len(), outcome_count);
}

#[rstest]
#[case(LocalTraffic::Unknown, OUTSIDE, "10.7.0.2")]
#[case(LocalTraffic::InterfacePrefix("cali".to_owned()), POD, "10.7.0.2")]
#[case(LocalTraffic::InterfacePrefix("cali".to_owned()), OUTSIDE, "10.7.0.2 masqueraded")]
#[case(LocalTraffic::Bridge("eth0".to_owned()), OUTSIDE, "10.7.0.2")]
#[case(LocalTraffic::Bridge("br0".to_owned()), OUTSIDE, "10.7.0.2 masqueraded")]
#[case(LocalTraffic::NodeCidr, OUTSIDE, "10.7.0.2")]
fn pod_traffic_is_recognized_by_the_configured_mode(
    #[case] local_traffic_mode: LocalTraffic,
    #[case] from: &str,
    #[case] expected_outcome: &str,
) {
    let mut fixture = fixture(&json!({}), &json!([{"addresses": ["10.7.0.2"], "nodeName": "one"}]));
    fixture.settings.local_traffic = local_traffic_mode;
    assert_eq!(fixture.all_outcomes(from, "10.96.0.1:80"), [expected_outcome]);
    fixture.settings.masquerade_all = true;
    assert_eq!(fixture.all_outcomes(from, "10.96.0.1:80"), ["10.7.0.2 masqueraded"]);
}

#[rstest]
#[case::older_service_has_no_endpoints(json!([]), "0.0.0.0/0", "192.0.2.5", "a", "10.7.5.5 masqueraded")]
#[case::older_service_is_unready(json!([endpoint(1, "two", "", &json!(null))]), "0.0.0.0/0", "192.0.2.5", "a", "10.7.5.5 masqueraded")]
#[case::older_service_still_serves(json!([endpoint(1, "two", "st", &json!(null))]), "0.0.0.0/0", "192.0.2.5", "web", "10.7.9.1 masqueraded")]
#[case::the_new_owner_applies_its_source_ranges(json!([]), "198.51.100.0/24", "192.0.2.5", "a", "dropped")]
#[case::younger_service_has_source_ranges(
    remote_endpoint(),
    "198.51.100.0/24",
    "192.0.2.5",
    "web",
    "10.7.1.2 masqueraded"
)]
#[case::a_cluster_ip_wins(remote_endpoint(), "0.0.0.0/0", "10.96.0.2", "a", "10.7.5.5")]
fn one_service_owns_an_address_and_port(
    #[case] endpoints: Value,
    #[case] source_range: &str,
    #[case] ip: &str,
    #[case] owner: &str,
    #[case] expected_outcome: &str,
) {
    let mut fixture = fixture(&json!({"externalIPs": [ip]}), &endpoints);
    fixture.add_younger_service(source_range);
    assert_eq!(fixture.all_outcomes(POD, &format!("{ip}:80")), [expected_outcome]);
    let frontend = Key::AddressAndPort(ip.parse().unwrap(), Protocol::Tcp, 80);
    assert!(Owners::of(&fixture.cluster, Family::V4).owns(&ServiceKey::new("demo", owner), frontend));
}

#[rstest]
#[case("one", "web", "10.7.9.1")]
#[case("two", "a", "10.7.5.5 masqueraded")]
fn a_local_service_keeps_its_address_only_on_the_nodes_of_its_endpoints(
    #[case] node: &str,
    #[case] owner: &str,
    #[case] expected_outcome: &str,
) {
    let spec = json!({"externalIPs": ["192.0.2.5"], "externalTrafficPolicy": "Local"});
    let mut fixture = fixture(&spec, &json!([endpoint(1, node, "rs", &json!(null))]));
    fixture.add_younger_service("0.0.0.0/0");
    assert_eq!(fixture.all_outcomes(OUTSIDE, "192.0.2.5:80"), [expected_outcome]);
    let frontend = Key::AddressAndPort([192, 0, 2, 5].into(), Protocol::Tcp, 80);
    assert!(Owners::of(&fixture.cluster, Family::V4).owns(&ServiceKey::new("demo", owner), frontend));
}

#[rstest]
fn the_usable_endpoint_is_chosen_among_duplicates_of_an_address(
    #[values(["rs", ""], ["", "rs"], ["st", "t"], ["t", "st"])] conditions: [&str; 2],
) {
    let endpoints = conditions.map(|conditions| endpoint(1, "two", conditions, &json!(null)));
    assert_eq!(fixture(&json!({}), &json!(endpoints)).all_outcomes(POD, "10.96.0.1:80"), ["10.7.9.1"]);
}

#[test]
fn hairpin_traffic_is_masqueraded_for_an_address_in_the_pod_cidr_of_the_node() {
    let mut fixture = fixture(&json!({}), &json!([{"addresses": ["10.7.0.2"], "nodeName": "two"}]));
    let node = json!({"metadata": {"name": "one"}, "spec": {"podCIDRs": ["10.7.0.0/24"]}});
    fixture.cluster.on_node(WatchEvent::Object(serde_json::from_value(node).unwrap()));
    assert_eq!(fixture.all_outcomes("10.7.0.2", "10.96.0.1:80"), ["10.7.0.2 masqueraded"]);
}

#[test]
fn hairpin_traffic_is_masqueraded_for_an_endpoint_without_a_node_name() {
    let fixture = fixture(&json!({}), &json!([{"addresses": ["10.7.0.2"]}]));
    assert_eq!(fixture.all_outcomes("10.7.0.2", "10.96.0.1:80"), ["10.7.0.2 masqueraded"]);
}

#[rstest]
#[case("Cluster", "10.7.1.2 masqueraded")]
#[case("Local", "dropped")]
fn an_external_ip_takes_precedence_over_a_node_port_with_the_same_number(
    #[case] policy: &str,
    #[case] expected_outcome: &str,
    #[values("None", "ClientIP")] address_affinity: &str,
    #[values("None", "ClientIP")] node_port_affinity: &str,
) {
    let service = json!({"externalIPs": [NODE], "ports": [{"name": "http", "port": 30081}],
        "externalTrafficPolicy": policy, "sessionAffinity": address_affinity});
    let mut fixture = fixture(&service, &remote_endpoint());
    fixture.add_service(
        &json!({"type": "NodePort", "clusterIPs": ["10.96.0.2"], "sessionAffinity": node_port_affinity,
        "ports": [{"port": 80, "nodePort": 30081}]}),
    );
    assert_eq!(fixture.all_outcomes(OUTSIDE, "192.168.7.1:30081"), [expected_outcome]);
}

#[test]
fn chains_with_a_slash_do_not_use_the_set_nodeport_ips() {
    // When kube-proxy takes over, it can delete the set before it flushes these chains.
    let lookup =
        Statement::AddressInSet { side: Side::Destination, set: Container::NodePortIps.name().into() };
    let table =
        fixture(&json!({"type": "NodePort"}), &local_and_remote_endpoints()).table(RuleLayout::Shared);
    for chain in table.chains().filter(|chain| names::of_service(&chain.name)) {
        assert!(chain.rules.iter().all(|rule| !rule.statements.contains(&lookup)), "{}", chain.name);
    }
}

#[test]
fn only_the_chain_of_a_local_endpoint_marks_hairpin_traffic() {
    let fixture = fixture(&json!({"sessionAffinity": "ClientIP"}), &local_and_remote_endpoints());
    let (table, mark) = (fixture.table(RuleLayout::KubeProxy), Statement::Mark(fixture.settings.mark));
    let endpoints = table.chains().filter(|chain| names::of_endpoint(&chain.name));
    let marking: Vec<_> = endpoints.filter(|chain| chain.rules[0].statements.contains(&mark)).collect();
    std::assert_matches!(marking[..], [chain] if chain.name.ends_with("10.7.0.2/8080"));
}

#[test]
fn affinity_ids_do_not_depend_on_the_port_number() {
    let with_port = |port| {
        fixture(
            &json!({"sessionAffinity": "ClientIP", "ports": [{"name": "http", "port": port}]}),
            &local_and_remote_endpoints(),
        )
    };
    let mut table = with_port(80).table(RuleLayout::Shared);
    let before: Vec<_> = table.shared_chains().collect();
    let Fixture { cluster, node, settings } = &with_port(81);
    PlanInputs { cluster, node, settings }.plan_into(&mut table, &mut Change::default(), Family::V4);
    assert_eq!(table.shared_chains().collect::<Vec<_>>(), before);
}

#[rstest]
#[case(false, "unchanged")]
#[case(true, "dropped")]
fn external_traffic_to_loopback_is_dropped_while_route_localnet_is_on(
    #[case] routes_loopback: bool,
    #[case] expected_outcome: &str,
) {
    let Fixture { cluster, node, settings } =
        &fixture(&json!({"type": "NodePort"}), &local_and_remote_endpoints());
    let mut table = Table::default();
    table.routes_loopback = routes_loopback;
    PlanInputs { cluster, node, settings }.plan_into(&mut table, &mut Change::default(), Family::V4);
    assert_eq!(trace_packet(&mut tracer(&table), OUTSIDE, "127.0.0.1:2222", 0), expected_outcome);
    assert_eq!(trace_packet(&mut tracer(&table), "127.0.0.1", "127.0.0.1:30080", 0), "unchanged");
}

/// Returns the outcome of a packet in the modes `iptables`, `ipvs` and `nftables`.
fn outcomes_by_mode(spec: &Value, endpoints: &Value, from: &str, to: &str) -> [String; 3] {
    [Mode::Iptables, Mode::Ipvs, Mode::Nftables].map(|mode| {
        let mut fixture = fixture(spec, endpoints);
        fixture.cluster = fixture.cluster.with_mode(mode);
        fixture.all_outcomes(from, to).join(", ")
    })
}

#[rstest]
#[case::endpoint_in_the_range("10.7.0.2", "10.96.0.1:80", ["10.100.0.2", "10.100.0.2", "dropped"])]
#[case::pod_to_host_in_the_range("10.7.0.2", "10.100.0.9:22", ["unchanged", "unchanged", "dropped"])]
#[case::node_to_host_in_the_range("192.168.7.1", "10.100.0.9:22", ["unchanged", "unchanged", "dropped"])]
#[case::pod_to_unused_port("10.7.0.2", "10.96.0.1:22", ["unchanged", "rejected", "rejected"])]
#[case::node_to_unused_port("192.168.7.1", "10.96.0.1:22", ["unchanged", "rejected", "rejected"])]
fn the_service_range_is_blocked_as_in_kube_proxy(
    #[case] from: &str,
    #[case] to: &str,
    #[case] expected: [&str; 3],
) {
    assert_eq!(outcomes_by_mode(&json!({}), &json!([{"addresses": ["10.100.0.2"]}]), from, to), expected);
}

#[rstest]
#[case::pod_to_cluster_ip("10.96.0.1", "10.7.0.2", "10.96.0.1:80", ["rejected"; 3])]
#[case::node_to_cluster_ip("10.96.0.1", "192.168.7.1", "10.96.0.1:80", ["rejected"; 3])]
#[case::cluster_ip_of_the_node("192.168.8.1", "10.7.0.2", "192.168.8.1:80", ["unchanged", "rejected", "rejected"])]
#[case::node_port("10.96.0.1", "10.7.0.2", "192.168.7.1:30080", ["rejected"; 3])]
#[case::external_ip_of_the_node("10.96.0.1", "10.7.0.2", "192.168.7.1:80", ["rejected"; 3])]
#[case::pod_to_external_ip("10.96.0.1", "10.7.0.2", "192.0.2.4:80", ["rejected"; 3])]
#[case::node_to_external_ip("10.96.0.1", "192.168.7.1", "192.0.2.4:80", ["unchanged", "rejected", "rejected"])]
#[case::node_outside_source_ranges("10.96.0.1", "192.168.7.1", "192.0.2.5:80", ["unchanged", "dropped", "dropped"])]
fn a_service_without_endpoints_is_blocked_as_in_kube_proxy(
    #[case] cluster_ip: &str,
    #[case] from: &str,
    #[case] to: &str,
    #[case] expected: [&str; 3],
) {
    let spec = json!({"type": "LoadBalancer", "clusterIPs": [cluster_ip], "externalIPs": ["192.0.2.4", "192.168.7.1"],
        "loadBalancer": {"ingress": [{"ip": "192.0.2.5"}]}, "loadBalancerSourceRanges": ["203.0.113.0/24"]});
    assert_eq!(outcomes_by_mode(&spec, &json!([]), from, to), expected);
}

#[rstest]
#[case::internal("internalTrafficPolicy", "10.7.0.2", "10.96.0.1:80")]
#[case::external("externalTrafficPolicy", "203.0.113.9", "192.168.7.1:30080")]
fn a_local_policy_uses_other_nodes_only_in_mode_ipvs(
    #[case] policy: &str,
    #[case] from: &str,
    #[case] to: &str,
) {
    let remote = json!([{"addresses": ["10.7.1.2"], "nodeName": "two"}]);
    let outcomes = outcomes_by_mode(&json!({policy: "Local"}), &remote, from, to);
    assert_eq!(outcomes, ["dropped", "10.7.1.2", "dropped"]);
}

#[rstest]
#[case::iptables(Mode::Iptables, true)]
#[case::ipvs(Mode::Ipvs, false)]
fn the_iptables_back_end_blocks_invalid_packets_and_loopback_as_in_kube_proxy(
    #[case] mode: Mode,
    #[case] blocks: bool,
) {
    let Fixture { cluster, node, settings } = fixture(&json!({}), &json!([]));
    let inputs = PlanInputs { cluster: &cluster.with_mode(mode), node: &node, settings: &settings };
    let rules = crate::iptables::render(
        inputs,
        Family::V4,
        crate::iptables::Variant::default(),
        &std::collections::BTreeSet::new(),
    );
    assert_eq!(rules.contains("--ctstate INVALID -j DROP"), blocks, "{rules}");
    let node_port = rules.lines().find(|rule| rule.ends_with("--dport 30080 -j REJECT")).unwrap();
    assert!(node_port.contains(if blocks { "--dst-type LOCAL" } else { "-d 192.168.7.1 " }), "{node_port}");
}
