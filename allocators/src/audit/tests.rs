//! Tests each finding, and that a consistent cluster has no findings.

use rstest::rstest;
use serde_json::{Value, json};

use super::*;
use crate::port::NodePortRange;

fn claim(name: &str, spec: Value) -> Claim {
    let mut spec = spec;
    spec["type"] = spec.get("type").cloned().unwrap_or_else(|| json!("ClusterIP"));
    let service = json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec});
    Claim::of(&serde_json::from_value(service).unwrap())
}

fn key(name: &str) -> ServiceKey {
    ServiceKey::new("default", name)
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn record(address: &str, parent: Option<&str>) -> AddressRecord {
    AddressRecord { address: ip(address), parent: parent.map(key), managed: true }
}

fn limits(port_sharing: PortSharing) -> Limits {
    let ranges = vec!["10.96.0.0/24".parse().unwrap()];
    Limits { ranges, node_ports: PortRanges(vec![NodePortRange::default()]), port_sharing }
}

/// Audits Services named `a`, `b` and `c` that have these specs.
fn findings(sharing: PortSharing, records: &[AddressRecord], specs: &[Value]) -> Vec<Finding> {
    let names = ["a", "b", "c"];
    let claims: Vec<_> = names.iter().zip(specs).map(|(name, spec)| claim(name, spec.clone())).collect();
    audit(&claims, records, &limits(sharing))
}

#[test]
fn audit_finds_nothing_in_a_consistent_cluster() {
    let specs = [
        json!({"clusterIPs": ["10.96.0.5"]}),
        json!({"clusterIPs": ["None"]}),
        json!({"type": "ExternalName", "ports": [{"port": 80, "nodePort": 80}]}),
    ];
    // An address whose parent is not a Service may be outside every range.
    let records = [record("10.96.0.5", Some("a")), record("192.0.2.1", None)];
    assert_eq!(findings(PortSharing::WithinService, &records, &specs), []);
}

#[rstest]
#[case::missing(&[], "10.96.0.5", Finding::AddressNotAllocated { service: key("a"), address: ip("10.96.0.5") })]
#[case::of_another_service(
    &[record("10.96.0.5", Some("z"))],
    "10.96.0.5",
    Finding::AddressOfAnother { service: key("a"), address: ip("10.96.0.5"), holder: Some(key("z")) }
)]
#[case::of_another_kind(
    &[record("10.96.0.5", None)],
    "10.96.0.5",
    Finding::AddressOfAnother { service: key("a"), address: ip("10.96.0.5"), holder: None }
)]
#[case::out_of_range(
    &[record("10.97.0.5", Some("a"))],
    "10.97.0.5",
    Finding::AddressOutOfRange { service: key("a"), address: ip("10.97.0.5"), edge_of: None }
)]
#[case::network_address(
    &[record("10.96.0.0", Some("a"))],
    "10.96.0.0",
    Finding::AddressOutOfRange { service: key("a"), address: ip("10.96.0.0"), edge_of: "10.96.0.0/24".parse().ok() }
)]
#[case::broadcast_address(
    &[record("10.96.0.255", Some("a"))],
    "10.96.0.255",
    Finding::AddressOutOfRange { service: key("a"), address: ip("10.96.0.255"), edge_of: "10.96.0.0/24".parse().ok() }
)]
#[case::invalid(&[], "ten", Finding::AddressNotValid { service: key("a"), text: "ten".into() })]
fn audit_reports_an_inconsistent_address(
    #[case] records: &[AddressRecord],
    #[case] cluster_ip: &str,
    #[case] finding: Finding,
) {
    let found = findings(PortSharing::WithinService, records, &[json!({"clusterIPs": [cluster_ip]})]);
    assert_eq!(found[0], finding);
}

#[test]
fn audit_reports_leaks_last_and_skips_unmanaged_addresses() {
    let unmanaged = AddressRecord { managed: false, ..record("10.96.0.8", Some("deleted")) };
    let records = [
        record("10.96.0.9", Some("deleted")),
        record("10.96.0.5", Some("a")),
        unmanaged,
        record("10.96.0.7", Some("a")),
    ];
    let specs = [json!({"clusterIPs": ["10.96.0.5"]}), json!({"clusterIPs": ["10.96.0.6"]})];
    assert_eq!(
        findings(PortSharing::WithinService, &records, &specs),
        [
            Finding::AddressNotAllocated { service: key("b"), address: ip("10.96.0.6") },
            Finding::AddressLeaked { address: ip("10.96.0.7"), parent: key("a") },
            Finding::AddressLeaked { address: ip("10.96.0.9"), parent: key("deleted") },
        ]
    );
}

/// Whether two Services conflict depends on the sharing setting. A single Service may always use one node port for two protocols.
#[rstest]
#[case(PortSharing::WithinService, "TCP", "UDP", true)]
#[case(PortSharing::PerProtocol, "TCP", "UDP", false)]
#[case(PortSharing::PerProtocol, "TCP", "TCP", true)]
fn audit_reports_a_port_conflict_between_services(
    #[case] sharing: PortSharing,
    #[case] first: &str,
    #[case] second: &str,
    #[case] conflicts: bool,
) {
    let spec = |protocols: &[&str]| {
        let ports: Vec<_> =
            protocols.iter().map(|p| json!({"port": 53, "protocol": p, "nodePort": 30053})).collect();
        json!({"type": "NodePort", "ports": ports})
    };
    assert_eq!(findings(sharing, &[], &[spec(&["TCP", "UDP"])]), []);
    let conflict = Finding::PortOfAnother { service: key("b"), port: 30053, holder: key("a") };
    let expected = if conflicts { vec![conflict] } else { Vec::new() };
    assert_eq!(findings(sharing, &[], &[spec(&[first]), spec(&[second])]), expected);
}

#[test]
fn audit_reports_a_port_outside_the_ranges() {
    let spec = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 20000}]});
    let ranges = PortRanges(vec![NodePortRange::default()]);
    assert_eq!(
        findings(PortSharing::WithinService, &[], &[spec]),
        [Finding::PortOutOfRange { service: key("a"), port: 20000, ranges }]
    );
}

#[test]
fn finding_has_a_reason_and_advice() {
    let finding = Finding::PortOfAnother { service: key("b"), port: 30053, holder: key("a") };
    assert_eq!((finding.reason(), finding.service()), ("PortAlreadyAllocated", Some(&key("b"))));
    assert_eq!(
        finding.to_string(),
        "Port 30053 was assigned to multiple services, Service default/a had it first; please recreate service"
    );
}

#[test]
fn finding_names_the_holder_or_the_ranges() {
    let (service, address) = (|| key("b"), ip("10.96.0.5"));
    let ranges = PortRanges(vec![NodePortRange::default()]);
    for (finding, expected) in [
        (
            Finding::AddressOfAnother { service: service(), address, holder: Some(key("a")) },
            "Service default/a",
        ),
        (
            Finding::AddressOfAnother { service: service(), address, holder: None },
            "spec.parentRef of the IPAddress",
        ),
        (
            Finding::AddressOutOfRange { service: service(), address, edge_of: "10.96.0.5/24".parse().ok() },
            "create a ServiceCIDR",
        ),
        (
            Finding::AddressOutOfRange { service: service(), address, edge_of: "10.96.0.0/24".parse().ok() },
            "network or broadcast address of 10.96.0.0/24",
        ),
        (Finding::PortOutOfRange { service: service(), port: 7, ranges }, "valid ports: 30000-32767"),
    ] {
        assert!(finding.to_string().contains(expected) && finding.remedy().is_none(), "{finding}");
    }
    let missing = Finding::AddressNotAllocated { service: service(), address };
    assert_eq!(
        (missing.to_string().as_str(), missing.remedy()),
        ("Cluster IP 10.96.0.5 is not allocated", Some("repairing"))
    );
}
