//! Tests that the description of an allocation matches how its value was chosen.
//!
//! The lower *band* is the first part of a range or pool, which automatic allocation uses last. The upper band is the rest.

use rstest::rstest;
use serde_json::Value as Json;
use service_api::crds::Role;

use super::policy::{create, delete, tracker_with};
use super::*;
use crate::AllocationTracker;

/// Creates a Service, and returns the descriptions of its values.
fn create_and_describe(cluster: &mut AllocationTracker, request: Service) -> Vec<String> {
    let before = cluster.clone();
    let requested = values_of(&request);
    let created = create(cluster, request).unwrap();
    let policy = Policy { pools: &before.pools, ledger: &before.ledger, now: 0 };
    let described = policy.describe(&created, &BTreeMap::new(), &values_of(&created), &requested);
    described.iter().map(ToString::to_string).collect()
}

/// Creates `count` NodePort Services. Returns the description of each node port, without the part up to the word "from".
fn describe_node_ports(cluster: &mut AllocationTracker, count: usize) -> Vec<String> {
    let describe = |index| {
        let lines = create_and_describe(cluster, service(&format!("s{index}"), json!({})));
        lines[1].split_once(" from ").unwrap().1.to_owned()
    };
    (0..count).map(describe).collect()
}

#[test]
fn describe_names_each_field_and_the_ports_of_a_node_port() {
    let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "clusterIP": "10.96.0.5",
        "clusterIPs": ["10.96.0.5"], "healthCheckNodePort": 30020, "ports": [
        {"name": "https", "port": 443, "protocol": "TCP", "nodePort": 30030},
        {"name": "dns", "port": 53, "protocol": "UDP", "nodePort": 30001},
        {"name": "dns-tcp", "port": 53, "protocol": "TCP", "nodePort": 30001},
    ]});
    assert_eq!(
        create_and_describe(&mut tracker_with(&[]), service("web", spec)),
        [
            "allocated clusterIP 10.96.0.5 from the lower band of 10.96.0.0/24, as requested",
            "allocated nodePort 30030 (port https) from the upper band of 30000-30063, as requested",
            "allocated nodePort 30001 (ports dns and dns-tcp) from the lower band of 30000-30063, as requested",
            "allocated healthCheckNodePort 30020 from the upper band of 30000-30063, as requested",
        ]
    );
}

#[test]
fn describe_reports_a_full_upper_band_only_for_values_of_the_lower_band() {
    let lines = describe_node_ports(&mut tracker_with(&[]), 64);
    assert_eq!(lines[..48], ["the upper band of 30000-30063"; 48]);
    assert_eq!(lines[48..], ["the lower band of 30000-30063, because the upper band is full"; 16]);
}

#[rstest]
#[case::own_band(
    Some(1),
    "the upper band of ServicePool gold",
    "the lower band of ServicePool gold, because the upper band is full"
)]
#[case::no_lower_band(None, "ServicePool gold", "ServicePool gold")]
#[case::no_upper_band(Some(2), "the lower band of ServicePool gold", "the lower band of ServicePool gold")]
fn describe_uses_the_bands_of_the_pool_until_it_falls_back(
    #[case] lower_band: Option<i32>,
    #[case] first: &str,
    #[case] second: &str,
) {
    // The whole pool is in the lower band of the range.
    let spec = json!({"nodePorts": [{"firstPort": 30002, "lastPort": 30003}], "lowerBand": {"nodePorts": lower_band}});
    let fallback = "the upper band of 30000-30063, because ServicePool gold is full";
    assert_eq!(describe_node_ports(&mut tracker_with(&[pool("gold", spec)]), 3), [first, second, fallback]);
}

#[rstest]
#[case::unusable(
    json!({"nodePorts": [{"firstPort": 31000, "lastPort": 31009}]}),
    "the upper band of 30000-30063, because ServicePool gold has no usable value"
)]
#[case::not_a_member(
    json!({"nodePorts": [{"firstPort": 30000, "lastPort": 30063}], "serviceSelector": {"matchLabels": {"tier": "silver"}}}),
    "the upper band of 30000-30063"
)]
#[case::reserved_for_a_non_member(
    json!({"nodePorts": [{"firstPort": 30000, "lastPort": 30009}], "serviceSelector": {"matchLabels": {"tier": "silver"}},
        "reservations": [{"nodePort": 30004, "namespace": "shop", "name": "s0"}]}),
    "ServicePool gold, because it is reserved for this Service"
)]
fn describe_names_a_pool_only_if_it_affected_the_choice(#[case] spec: Json, #[case] expected: &str) {
    assert_eq!(describe_node_ports(&mut tracker_with(&[pool("gold", spec)]), 1), [expected]);
}

#[test]
fn describe_reports_that_a_recreated_service_got_its_node_port_back() {
    let spec = json!({"nodePorts": [{"firstPort": 30000, "lastPort": 30063}], "coolDownSeconds": 60});
    let mut cluster = tracker_with(&[pool("gold", spec)]);
    let first =
        create(&mut cluster, service("s0", json!({"ports": [{"port": 80, "nodePort": 30001}]}))).unwrap();
    delete(&mut cluster, &first);
    assert_eq!(
        describe_node_ports(&mut cluster, 1),
        ["the lower band of ServicePool gold, because this Service had it before"]
    );
}

#[rstest]
#[case::smallest_range("10.96.0.100", Some("the upper band of 10.96.0.64/26"))]
#[case::lower_band_of_the_inner_range("10.96.0.70", Some("the lower band of 10.96.0.64/26"))]
#[case::lower_band_of_the_outer_range("10.96.0.3", Some("the lower band of 10.96.0.0/24"))]
#[case::no_lower_band("10.96.0.130", Some("10.96.0.128/28"))]
#[case::lower_band_of_a_deleted_range("10.96.0.195", Some("the upper band of 10.96.0.0/24"))]
#[case::network_address("10.96.0.0", None)]
#[case::lower_band_of_the_inner_port_range("30021", Some("the lower band of 30020-30039"))]
#[case::lower_band_of_the_outer_port_range("30003", Some("the lower band of 30000-30063"))]
#[case::static_only("30041", Some("the StaticOnly range 30040-30044"))]
#[case::excluded("30050", None)]
#[case::outside("22", None)]
fn origin_follows_the_precedence_of_overlapping_ranges(#[case] value: &str, #[case] expected: Option<&str>) {
    let mut allocations = ledger();
    for (cidr, state) in [
        ("10.96.0.0/28", RangeState::Ready),
        ("10.96.0.64/26", RangeState::Ready),
        ("10.96.0.128/28", RangeState::Ready),
        ("10.96.0.192/26", RangeState::Deleting),
    ] {
        allocations.addresses.set_range(cidr, &[cidr.parse().unwrap()], state).unwrap();
    }
    for (range, role) in [
        ("30000-30005", Role::Dynamic),
        ("30020-30039", Role::Dynamic),
        ("30040-30044", Role::StaticOnly),
        ("30050", Role::Excluded),
    ] {
        allocations.ports.set_range(range, range.parse().unwrap(), role, None);
    }
    let origin = Origin::in_ranges(&allocations, Value::parse(value).unwrap());
    assert_eq!(origin.map(|origin| origin.to_string()).as_deref(), expected);
}
