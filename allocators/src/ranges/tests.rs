//! Tests the report with small clusters.
//!
//! The lower *band* is the first part of a range, and the upper band is the rest. In a preview, `moves` lists the cluster IPs and node
//! ports outside the proposed range, and `clashes` lists the networks and ports that the range overlaps.

use serde_json::{Value, json};

use super::*;

fn parse_objects<T: serde::de::DeserializeOwned>(objects: &[Value]) -> Vec<T> {
    objects.iter().map(|object| serde_json::from_value(object.clone()).unwrap()).collect()
}

fn service(name: &str, ip: &str, port: Option<u16>) -> Value {
    json!({
        "metadata": {"namespace": "shop", "name": name},
        "spec": {
            "type": if port.is_some() { "NodePort" } else { "ClusterIP" }, "clusterIP": ip, "clusterIPs": [ip],
            "ports": [{"port": 80, "nodePort": port}],
        },
    })
}

fn cidr(name: &str, net: &str, deleted: bool) -> Value {
    let deletion_time = deleted.then_some("2026-01-01T00:00:00Z");
    json!({"metadata": {"name": name, "deletionTimestamp": deletion_time}, "spec": {"cidrs": [net]}})
}

fn address(ip: &str, name: &str) -> Value {
    let parent = json!({"resource": "services", "namespace": "shop", "name": name});
    json!({"metadata": {"name": ip}, "spec": {"parentRef": parent}})
}

fn cluster() -> Objects {
    Objects {
        services: parse_objects(&[
            service("a", "10.96.0.1", Some(30000)),
            service("b", "10.96.0.200", Some(31000)),
            service("c", "10.97.0.9", Some(20000)),
            service("d", "172.16.0.9", None),
        ]),
        cidrs: parse_objects(&[
            cidr("kubernetes", "10.96.0.0/24", false),
            cidr("old", "10.97.0.0/24", true),
            cidr("wide", "10.96.0.0/23", true),
        ]),
        addresses: Some(parse_objects(&[
            address("10.96.0.1", "a"),
            address("10.96.0.200", "b"),
            address("10.97.0.9", "c"),
            json!({"metadata": {"name": "10.97.0.77"}, "spec": {"parentRef": {
                "group": "gateway.networking.k8s.io", "resource": "gateways", "namespace": "infra", "name": "front"}}}),
        ])),
        nodes: parse_objects(&[json!({
            "metadata": {"name": "n1"}, "spec": {"podCIDR": "10.244.0.0/24", "podCIDRs": ["10.244.0.0/24"]},
            "status": {"addresses": [{"type": "InternalIP", "address": "192.168.1.10"}]},
        })]),
        ..Objects::default()
    }
}

#[test]
fn report_counts_each_range_by_band() {
    let report = report(&cluster(), &ReportOptions::default());
    let cidr_named = |name: &str| report.service_cidrs.iter().find(|r| r.name == name).unwrap();
    assert_eq!(
        (cidr_named("kubernetes").lower, cidr_named("kubernetes").upper),
        (BandUsage { used: 1, free: 15, withheld: 0 }, BandUsage { used: 1, free: 237, withheld: 0 })
    );
    // The /23 has its own lower band of 32 addresses, and also counts the addresses of the /24 that it contains.
    assert_eq!((cidr_named("wide").lower.used, cidr_named("wide").upper.used), (1, 1));
    // It is being deleted, so only those addresses are free.
    let wide = [cidr_named("wide").lower, cidr_named("wide").upper];
    assert_eq!((wide[0].size() + wide[1].size(), wide[0].free + wide[1].free), (510, 254 - 2));
    assert_eq!(cidr_named("old").state, crate::RangeState::Deleting);
    assert_eq!(cidr_named("old").upper.free, 0);
    let ports = &report.node_port_ranges[0];
    assert_eq!(
        (ports.name.as_str(), ports.lower, ports.upper.used),
        ("kubernetes", BandUsage { used: 1, free: 85, withheld: 0 }, 1)
    );
}

#[test]
fn report_lists_the_holders_that_block_a_removal() {
    let report = report(&cluster(), &ReportOptions { shown: 1, ..ReportOptions::default() });
    let blockers = |name: &str| {
        let range = report.service_cidrs.iter().find(|r| r.name == name).unwrap();
        (range.blockers.count, ListDisplay(&range.blockers).to_string())
    };
    assert_eq!(blockers("kubernetes"), (2, "shop/a (10.96.0.1) and 1 more".to_owned()));
    assert_eq!(blockers("old"), (2, "shop/c (10.97.0.9) and 1 more".to_owned()));
    assert_eq!(
        blockers("wide"),
        (0, String::new()),
        "the ServiceCIDR kubernetes also covers every allocated address of this range"
    );
    let ports = &report.node_port_ranges[0].blockers;
    assert_eq!((ports.count, ListDisplay(ports).to_string()), (2, "shop/a (30000) and 1 more".to_owned()));
}

#[test]
fn report_lists_values_that_are_in_no_range() {
    let report = report(&cluster(), &ReportOptions::default());
    let outside: Vec<String> = report.outside.first.iter().map(ToString::to_string).collect();
    assert_eq!(outside, ["shop/c (node port 20000)", "shop/d (172.16.0.9)"]);
}

#[test]
fn report_previews_proposed_ranges() {
    let options = ReportOptions {
        if_cidrs: ["10.96.0.0/16", "10.244.0.0/16", "fd00::/48"].iter().map(|t| t.parse().unwrap()).collect(),
        if_node_ports: Some("30500-40000".parse().unwrap()),
        ..ReportOptions::default()
    };
    let report = report(&cluster(), &options);
    let [wider, pod_network, too_large, ports] = &report.previews[..] else {
        panic!("{:#?}", report.previews)
    };
    assert_eq!((wider.lower.used, wider.upper.used, wider.moves.count), (2, 0, 2));
    assert_eq!(ListDisplay(&wider.moves).to_string(), "shop/c (10.97.0.9), shop/d (172.16.0.9)");
    assert_eq!(pod_network.clashes, ["overlaps the pod network 10.244.0.0/24"]);
    assert_eq!(pod_network.moves.count, 4);
    assert!(
        too_large.fault.as_deref().unwrap().starts_with("shortest allowed prefix length"),
        "{too_large:?}"
    );
    assert_eq!(ListDisplay(&ports.moves).to_string(), "shop/c (node port 20000), shop/a (node port 30000)");
    assert!(ports.clashes[0].starts_with("overlaps the ephemeral ports 32768-60999"), "{:?}", ports.clashes);
}

#[test]
fn report_lists_overlaps_with_nodes_and_pods() {
    let mut objects = cluster();
    objects.cidrs = parse_objects(&[cidr("a", "192.168.0.0/16", false), cidr("b", "10.0.0.0/8", false)]);
    let report = report(&objects, &ReportOptions::default());
    assert_eq!(report.service_cidrs[0].clashes, ["contains the address 192.168.1.10 of Node n1"]);
    assert_eq!(report.service_cidrs[1].clashes, ["overlaps the pod network 10.244.0.0/24"]);
}

#[test]
fn report_includes_roles_and_pools() {
    let mut objects = cluster();
    let range = |name: &str, first: i32, last: i32, role: &str| json!({"metadata": {"name": name}, "spec": {"firstPort": first, "lastPort": last, "role": role}});
    objects.port_ranges = parse_objects(&[
        range("kubernetes", 30000, 30999, "Dynamic"),
        range("static", 31000, 31099, "StaticOnly"),
        range("excluded", 30100, 30199, "Excluded"),
    ]);
    objects.pools = parse_objects(&[
        json!({"metadata": {"name": "gold"}, "spec": {"addresses": ["10.96.0.192/28", "10.1.0.0/24"]}}),
    ]);
    let report = report(&objects, &ReportOptions::default());
    let sizes: Vec<u64> = report.node_port_ranges.iter().map(|r| r.lower.free + r.upper.free).collect();
    assert_eq!(sizes, [899, 99, 0]);
    assert_eq!(report.node_port_ranges.iter().map(|r| r.blockers.count).collect::<Vec<_>>(), [1, 1, 0]);
    assert_eq!(
        report.pools[0].kinds["ipv4"],
        [BandUsage::default(), BandUsage { used: 1, free: 15, withheld: 0 }]
    );
    assert_eq!(report.pools[0].faults, ["10.1.0.0/24 is in no ServiceCIDR"]);
}

#[test]
fn report_notes_what_it_could_not_check() {
    let report = report(&Objects::default(), &ReportOptions::default());
    assert_eq!(report.notes.len(), 3, "{:?}", report.notes);
    assert!(serde_json::to_value(&report).unwrap()["serviceCIDRs"].is_array());
}

#[test]
fn report_omits_excluded_ports_and_unchecked_addresses_from_the_out_of_range_list() {
    let mut objects = cluster();
    objects.cidrs.clear();
    objects.port_ranges = parse_objects(&[
        json!({"metadata": {"name": "excluded"}, "spec": {"firstPort": 30100, "lastPort": 30199, "role": "Excluded"}}),
    ]);
    assert_eq!(
        json!(report(&objects, &ReportOptions::default()).outside.first),
        json!([{"service": "shop/c", "value": "node port 20000"}])
    );
}
