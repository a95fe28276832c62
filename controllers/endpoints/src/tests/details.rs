//! Tests that details of hints and of the annotation `last-change-trigger-time` match Kubernetes v1.36. The test cases that were recorded
//! from Kubernetes' controllers do not cover these details.

use service_api::keys;
use service_client::objects::{HintsWire, IpWire, NamedWire, Pair, Pairs, SliceWire};

use super::objects::{only_slice, set_ready_condition, touch, trigger_times};
use super::server::{Sim, node, pod, service};

#[test]
fn the_node_is_hinted_even_if_the_node_object_does_not_exist() {
    let mut sim = Sim::new(100);
    let mut on_missing_node = pod("p1", "web", "10.1.0.1");
    on_missing_node.spec.node_name = "missing-node".into();
    sim.pod(on_missing_node);
    let mut web = service("web", "web");
    web.spec.publish_not_ready_addresses = true;
    web.spec.traffic_distribution = Some("PreferSameNode".into());
    sim.service(web);
    sim.settle();
    let endpoint = &only_slice(&sim, "web").endpoints[0];
    let hints = endpoint.hints.as_ref().unwrap();
    assert_eq!((hints.for_nodes[0].name.as_str(), hints.for_zones.len()), ("missing-node", 0));
    assert_eq!(endpoint.zone, None);
}

#[test]
fn the_trigger_time_ignores_changes_that_an_earlier_reconcile_saw() {
    let expected_times = [Some("2031-01-01T00:00:03Z".to_owned()), Some("2031-01-01T00:00:03Z".to_owned())];

    // Only the transition time of a Ready condition changes. The next reconcile is triggered by the Service.
    let mut sim = Sim::new(100);
    sim.pod(pod("p1", "web", "10.1.0.1"));
    sim.pod(pod("p2", "web", "10.1.0.2"));
    sim.service(service("web", "web"));
    sim.settle();
    sim.change_pod("p1", |p| set_ready_condition(p, true, "2031-01-01T00:00:02Z"));
    assert_eq!(sim.settle(), 0);
    touch(&mut sim, "web");
    assert_eq!(sim.settle(), 0);
    sim.change_pod("p2", |p| set_ready_condition(p, false, "2031-01-01T00:00:03Z"));
    sim.settle();
    assert_eq!(trigger_times(&sim, "web"), expected_times);

    // A pod without an address changes its readiness.
    let mut sim = Sim::new(100);
    let mut waiting = pod("p1", "web", "");
    (waiting.status.pod_ip, waiting.status.pod_ips) = (String::new(), Vec::new());
    set_ready_condition(&mut waiting, false, "2031-01-01T00:00:00Z");
    sim.pod(waiting);
    sim.pod(pod("p2", "web", "10.1.0.2"));
    sim.service(service("web", "web"));
    sim.settle();
    sim.change_pod("p1", |p| set_ready_condition(p, true, "2031-01-01T00:00:02Z"));
    assert_eq!(sim.settle(), 0);
    sim.change_pod("p2", |p| set_ready_condition(p, false, "2031-01-01T00:00:03Z"));
    sim.settle();
    assert_eq!(trigger_times(&sim, "web"), expected_times);
}

#[test]
fn hints_of_unready_endpoints_are_not_changed() {
    let hint_unready_endpoint = |slice: &mut SliceWire| {
        let endpoint = slice.endpoints.iter_mut().find(|e| e.conditions.ready == Some(false)).unwrap();
        endpoint.hints =
            Some(HintsWire { for_zones: vec![NamedWire { name: "zone-z".into() }], ..HintsWire::default() });
    };
    for auto in [true, false] {
        let mut sim = Sim::new(100);
        sim.node(node("n2", Some("zone-b")));
        for i in 0..5_u8 {
            let mut pod = pod(&format!("p{i}"), "web", &format!("10.1.0.{i}"));
            pod.spec.node_name = if i % 2 == 0 { "n1" } else { "n2" }.into();
            set_ready_condition(&mut pod, i != 4, "2031-01-01T00:00:00Z");
            sim.pod(pod);
        }
        let mut web = service("web", "web");
        if auto {
            web.metadata.annotations = Pairs(vec![Pair(keys::TOPOLOGY_MODE.into(), "Auto".into())]);
        } else {
            web.spec.traffic_distribution = Some("PreferClose".into());
        }
        sim.service(web);
        sim.settle();
        let mut slice = only_slice(&sim, "web").clone();
        assert_eq!(slice.endpoints.iter().filter(|e| e.hints.is_some()).count(), 4);
        hint_unready_endpoint(&mut slice);
        sim.put_slice_as_other_client(slice.clone());
        assert_eq!(sim.settle(), 0, "auto {auto}");

        slice.endpoints.iter_mut().find(|e| e.conditions.ready == Some(true)).unwrap().hints = None;
        sim.put_slice_as_other_client(slice);
        assert_eq!(sim.settle(), 1, "auto {auto}: a hint is missing");
        let hinted = only_slice(&sim, "web").endpoints.iter().filter(|e| e.hints.is_some());
        assert_eq!(
            hinted.count(),
            5,
            "auto {auto}: the hint is restored, and the unready endpoint keeps its hint"
        );
    }
}

#[test]
fn the_placeholder_of_a_deleted_service_of_the_same_name_is_kept() {
    let mut sim = Sim::new(100);
    sim.service(service("web", "web"));
    sim.settle();
    let placeholder = only_slice(&sim, "web").metadata.name.clone();
    sim.service_deleted("web");
    let mut recreated = service("web", "web");
    recreated.metadata.uid = "uid-of-another-service-web".into();
    sim.service(recreated);
    assert_eq!(sim.settle(), 0, "neither the placeholder nor the Endpoints object is written");
    assert_eq!(only_slice(&sim, "web").metadata.name, placeholder);

    sim.delete_slice_as_other_client(&placeholder);
    sim.settle();
    assert_eq!(only_slice(&sim, "web").metadata.owner_references[0].uid, "uid-of-another-service-web");
    assert_eq!(only_slice(&sim, "web").endpoints.len(), 0);

    let before = only_slice(&sim, "web").metadata.name.clone();
    sim.change_service("web", |s| s.metadata.uid = "uid-of-a-third-service-web".into());
    sim.pod(pod("p1", "web", "10.1.0.1"));
    sim.settle();
    assert_ne!(only_slice(&sim, "web").metadata.name, before, "a slice with a pod is not adopted");
}

#[test]
fn enabling_hints_for_both_ip_families_emits_one_event() {
    let take_events = |sim: &mut Sim| {
        sim.settle();
        sim.events.drain(..).map(|n| (n.reason.to_owned(), n.message)).collect::<Vec<_>>()
    };
    let mut sim = Sim::new(100);
    sim.node(node("n1", Some("zone-a")));
    sim.node(node("n2", Some("zone-b")));
    for i in 1..=2_u8 {
        let mut pod = pod(&format!("p{i}"), "web", &format!("10.1.0.{i}"));
        pod.status.pod_ips.push(IpWire { ip: format!("fd00::{i}") });
        pod.spec.node_name = format!("n{i}");
        sim.pod(pod);
    }
    let mut web = service("web", "web");
    web.spec.ip_families = vec!["IPv4".into(), "IPv6".into()];
    web.metadata.annotations = Pairs(vec![Pair(keys::TOPOLOGY_MODE.into(), "Auto".into())]);
    sim.service(web);
    let first = take_events(&mut sim);
    assert_eq!(first.len(), 1, "{first:?}");
    assert_eq!(first[0].0, "TopologyAwareHintsEnabled");
    assert!(sim.slices_of("web").flat_map(|s| &s.endpoints).all(|e| e.hints.is_some()));

    // One IP family loses an endpoint and then regains it. Each change emits an Event for that family only.
    sim.change_pod("p2", |p| p.status.pod_ips.truncate(1));
    let disabled = take_events(&mut sim);
    assert_eq!(disabled.len(), 1, "{disabled:?}");
    assert!(disabled[0].0 == "TopologyAwareHintsDisabled" && disabled[0].1.contains("IPv6"), "{disabled:?}");
    sim.change_pod("p2", |p| p.status.pod_ips.push(IpWire { ip: "fd00::2".into() }));
    let enabled = take_events(&mut sim);
    assert_eq!(enabled.len(), 1, "{enabled:?}");
    assert!(enabled[0].0 == "TopologyAwareHintsEnabled" && enabled[0].1.contains("IPv6"), "{enabled:?}");

    // Removing an IP family from the Service emits no Event.
    sim.change_service("web", |s| s.spec.ip_families.truncate(1));
    assert_eq!(take_events(&mut sim), []);
    sim.change_service("web", |s| s.metadata.annotations.0.clear());
    let message = "Topology Aware Hints has been disabled, addressType: IPv4";
    assert_eq!(take_events(&mut sim), [("TopologyAwareHintsDisabled".to_owned(), message.to_owned())]);
}

#[test]
fn services_are_counted_by_the_field_that_gives_their_hints() {
    let mut sim = Sim::new(100);
    sim.pod(pod("p1", "web", "10.1.0.1"));
    let with_distribution = |name: &str, traffic: &str| {
        let mut service = service(name, "web");
        service.spec.traffic_distribution = Some(traffic.into());
        service
    };
    for (name, traffic) in [("a", "PreferClose"), ("b", "PreferSameNode"), ("c", "PreferSameNode")] {
        sim.service(with_distribution(name, traffic));
    }
    let mut annotated = with_distribution("annotated", "PreferClose");
    annotated.metadata.annotations = Pairs(vec![Pair(keys::TOPOLOGY_MODE.into(), "auto".into())]);
    let mut external_name = with_distribution("external-name", "PreferSameZone");
    external_name.spec.r#type = "ExternalName".into();
    let mut no_selector = with_distribution("no-selector", "PreferSameZone");
    no_selector.spec.selector = Pairs::default();
    for other in [
        annotated,
        external_name,
        no_selector,
        with_distribution("unknown-value", "PreferNowhere"),
        service("plain", "web"),
    ] {
        sim.service(other);
    }
    sim.settle();
    // The counts are for `PreferClose`, `PreferSameZone` and `PreferSameNode`.
    assert_eq!(sim.context.state.lock().index.sizes(100, 1000).by_traffic, [1, 0, 2]);

    sim.change_service("a", |s| s.spec.traffic_distribution = Some("PreferSameZone".into()));
    assert_eq!(sim.settle(), 0, "PreferSameZone gives the same hints as PreferClose");
    sim.service_deleted("b");
    assert_eq!(sim.context.state.lock().index.sizes(100, 1000).by_traffic, [0, 1, 1]);
}
