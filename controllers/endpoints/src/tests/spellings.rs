//! The text form of addresses, and the order in which excess addresses are truncated.

use service_api::keys;
use service_client::objects::{AddressWire, Pair};

use super::objects::{annotation, endpoints, service_without_selector, set_ready_condition, touch, with_ip};
use super::server::{Sim, pod, service, with_ports};

#[test]
fn addresses_are_truncated_in_lexicographic_order() {
    let mut sim = Sim::new(1000);
    for i in 0..1000 {
        sim.pod(pod(&format!("p{i}"), "web", &format!("10.9.{}.{}", i / 250, i % 250)));
    }
    sim.pod(pod("sorts-first", "web", "10.10.0.1"));
    sim.service(service("web", "web"));
    sim.settle();
    let kept = sim.endpoints_addresses("web");
    assert_eq!((kept.len(), kept[0].as_str()), (1000, "10.10.0.1"));
    assert!(!kept.contains(&"10.9.3.99".to_owned()), "the lexicographically last address is left out");

    sim.restart_with_mirror_limit(2);
    sim.service(service_without_selector("custom"));
    sim.put_endpoints_as_other_client(endpoints("custom", &["192.0.2.9", "192.0.2.100", "192.0.2.10"]));
    sim.settle();
    assert_eq!(sim.slice_addresses("custom"), ["192.0.2.10", "192.0.2.100"]);
}

#[test]
fn a_subset_that_truncation_empties_is_omitted() {
    let mut sim = Sim::new(1000);
    for i in 0..1001 {
        let pod = pod(&format!("p{i}"), "web", &format!("10.9.{}.{}", i / 250, i % 250));
        sim.pod(with_ports(pod, &[("http", 8080, "TCP")]));
    }
    let mut unready = with_ports(pod("unready", "web", "10.10.0.1"), &[("http", 9090, "TCP")]);
    set_ready_condition(&mut unready, false, "2031-01-01T00:00:00Z");
    sim.pod(unready);
    let mut web = service("web", "web");
    web.spec.ports = vec![super::server::named_port("", 80, "http")];
    sim.service(web);
    sim.settle();
    let subsets = &sim.endpoints["web"].subsets;
    assert_eq!(subsets.len(), 1, "the API rejects a subset without addresses");
    assert_eq!(subsets[0].addresses.len(), 1000);
}

#[test]
fn the_over_capacity_annotation_is_set_repaired_and_removed() {
    let mut sim = Sim::new(1000);
    for i in 0..1003 {
        sim.pod(pod(&format!("p{i}"), "web", &format!("10.9.{}.{}", i / 250, i % 250)));
    }
    sim.service(service("web", "web"));
    sim.settle();
    let over_capacity =
        |sim: &Sim| annotation(&sim.endpoints["web"].metadata, keys::OVER_CAPACITY).map(str::to_owned);
    assert_eq!(over_capacity(&sim).as_deref(), Some("truncated"));
    // An earlier version of Kubernetes or a user may have written another value.
    let mut edited = sim.endpoints["web"].clone();
    for Pair(_, value) in
        edited.metadata.annotations.0.iter_mut().filter(|Pair(k, _)| k == keys::OVER_CAPACITY)
    {
        "warning".clone_into(value);
    }
    sim.put_endpoints_as_other_client(edited);
    touch(&mut sim, "web");
    assert_eq!(sim.settle(), 1);
    assert_eq!(over_capacity(&sim).as_deref(), Some("truncated"));

    for i in 0..3 {
        sim.remove_pod(&format!("p{i}"));
    }
    sim.settle();
    assert_eq!(over_capacity(&sim), None);
    touch(&mut sim, "web");
    assert_eq!(sim.settle(), 0);
}

#[test]
fn addresses_are_written_in_canonical_form() {
    let mut sim = Sim::new(100);
    sim.pod(with_ip(pod("p1", "ipv6", ""), "FD00:0::A"));
    let mut ipv6 = service("ipv6", "ipv6");
    ipv6.spec.ip_families = vec!["IPv6".into()];
    sim.service(ipv6);
    sim.pod(with_ip(pod("p2", "ipv4", ""), "::ffff:10.1.0.2"));
    sim.service(service("ipv4", "ipv4"));
    sim.settle();
    assert_eq!(
        (sim.slice_addresses("ipv6"), sim.endpoints_addresses("ipv6")),
        (vec!["fd00::a".into()], vec!["fd00::a".into()])
    );
    assert_eq!(sim.slice_addresses("ipv4"), ["10.1.0.2"]);

    sim.service(service_without_selector("custom"));
    let mut custom = endpoints("custom", &["2001:DB8::1", "2001:db8:0::1", "010.1.0.3"]);
    custom.subsets[0].not_ready_addresses =
        vec![AddressWire { ip: "2001:db8::1".into(), ..AddressWire::default() }];
    sim.put_endpoints_as_other_client(custom);
    sim.settle();
    let mut listed = sim.published_endpoints("custom");
    listed.sort();
    assert_eq!(
        listed,
        [(String::new(), "10.1.0.3".into(), true), (String::new(), "2001:db8::1".into(), false)]
    );
    assert_eq!(sim.settle(), 0);
    touch(&mut sim, "custom");
    assert_eq!(sim.settle(), 0, "the stored objects are up to date");
}
