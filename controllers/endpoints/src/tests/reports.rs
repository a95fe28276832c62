//! Regression tests for public bug reports about endpoints, hints and ports. A prefix such as `p02` is the number of the report in
//! `tests/reports`.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use service_api::keys;
use service_client::objects::{EndpointWire, Pair, Pairs, PodWire, ResourceWire, SliceWire};

use super::server::{Sim, named_port, node, pod, service, with_ports};
use crate::endpointslice::explain::explain;

fn manager(slice: &SliceWire) -> &str {
    slice.metadata.labels.get(keys::MANAGED_BY).unwrap_or_default()
}

fn on_node(mut pod: PodWire, node: &str) -> PodWire {
    pod.spec.node_name = node.into();
    pod
}

#[test]
fn p02_removing_the_selector_leaves_only_the_mirrored_slice() {
    let mut sim = Sim::new(100);
    sim.pod(pod("s1", "web", "10.1.0.21"));
    sim.service(service("web", "web"));
    sim.settle();
    assert_eq!(sim.slice_addresses("web"), ["10.1.0.21"]);

    sim.change_service("web", |s| s.spec.selector = Pairs::default());
    sim.settle();
    sim.remove_pod("s1");
    sim.put_endpoints_as_other_client(super::objects::endpoints("web", &["192.0.2.1"]));
    sim.settle();
    let non_empty: Vec<&SliceWire> = sim.slices_of("web").filter(|s| !s.endpoints.is_empty()).collect();
    assert_eq!(non_empty.len(), 1, "only the slice that mirrors the user's Endpoints has endpoints");
    assert_eq!(manager(non_empty[0]), keys::MIRROR_MANAGER);
    assert_eq!(sim.slices_of("web").count(), 1);
    let reported: Vec<_> = sim.events.iter().filter(|n| n.reason == "SelectorRemoved").collect();
    assert_eq!(reported.len(), 1);
    assert!(reported[0].message.contains("mirrored"), "{}", reported[0].message);

    sim.change_service("web", |s| s.spec.selector = service("web", "web").spec.selector);
    sim.pod(pod("s2", "web", "10.1.0.22"));
    sim.settle();
    let slices: Vec<&SliceWire> = sim.slices_of("web").collect();
    assert_eq!((slices.len(), manager(slices[0])), (1, keys::SLICE_MANAGER));
    assert_eq!(sim.slice_addresses("web"), ["10.1.0.22"]);
    assert_eq!(sim.endpoints_addresses("web"), ["10.1.0.22"]);
}

#[test]
fn p02_switching_to_external_name_and_back_leaves_no_stale_slice() {
    let mut sim = Sim::new(100);
    sim.pod(pod("s1", "web", "10.1.0.21"));
    sim.service(service("web", "web"));
    sim.settle();
    sim.change_service("web", |s| {
        s.spec.r#type = "ExternalName".into();
        s.spec.selector = Pairs::default();
    });
    sim.settle();
    sim.remove_pod("s1");
    sim.pod(pod("s2", "web", "10.1.0.22"));
    let before = service("web", "web");
    sim.change_service("web", |s| s.spec = before.spec);
    sim.settle();
    assert_eq!(sim.slices_of("web").count(), 1);
    assert_eq!(sim.slice_addresses("web"), ["10.1.0.22"]);
    assert_eq!(sim.endpoints_addresses("web"), ["10.1.0.22"]);
}

#[test]
fn the_slices_and_endpoints_of_an_external_name_stay_as_they_are() {
    let mut sim = Sim::new(100);
    sim.pod(pod("s1", "web", "10.1.0.21"));
    sim.service(service("web", "web"));
    sim.settle();
    sim.change_service("web", |s| s.spec.r#type = "ExternalName".into());
    assert_eq!(sim.settle(), 0);
    sim.restart();
    sim.remove_pod("s1");
    sim.pod(pod("s2", "web", "10.1.0.22"));
    assert_eq!(sim.settle(), 0);
    sim.change_service("web", |s| s.spec.r#type = "ClusterIP".into());
    sim.settle();
    assert_eq!((sim.slices_of("web").count(), sim.slice_addresses("web")), (1, vec!["10.1.0.22".to_owned()]));
    assert_eq!(sim.endpoints_addresses("web"), ["10.1.0.22"]);
}

#[test]
fn p07_a_finished_pod_is_removed_because_its_address_can_be_reused() {
    let mut sim = Sim::new(100);
    sim.service(service("web", "web"));
    let mut publish_all = service("web-all", "web");
    publish_all.spec.publish_not_ready_addresses = true;
    sim.service(publish_all);
    sim.service(service("other", "other"));
    sim.pod(pod("w1", "web", "10.1.1.1"));
    sim.pod(pod("w2", "web", "10.1.1.2"));
    sim.set_ready("w2", false);
    sim.settle();

    sim.change_pod("w1", |p| p.status.phase = "Failed".into());
    sim.pod(pod("other", "other", "10.1.1.1"));
    sim.change_pod("w2", |p| p.status.phase = "Succeeded".into());
    sim.pod(pod("w3", "web", "10.1.1.3"));
    sim.settle();
    sim.change_pod("w3", |p| p.metadata.deletion_timestamp = Some("2031-01-01T00:00:00Z".into()));
    sim.settle();

    assert_eq!(sim.slice_addresses("other"), ["10.1.1.1"]);
    assert_eq!(
        (sim.slice_addresses("web"), sim.slice_addresses("web-all")),
        (vec!["10.1.1.3".to_owned()], vec!["10.1.1.3".to_owned()])
    );
    let conditions = |name: &str| {
        let endpoint: &EndpointWire = &sim.slices_of(name).next().unwrap().endpoints[0];
        (endpoint.conditions.ready, endpoint.conditions.serving, endpoint.conditions.terminating)
    };
    assert_eq!(conditions("web"), (Some(false), Some(true), Some(true)));
    assert_eq!(conditions("web-all"), (Some(true), Some(true), Some(true)));
    assert!(sim.endpoints_addresses("web").is_empty());
    assert_eq!(sim.endpoints_addresses("web-all"), ["10.1.1.3"]);
}

/// A simulation with the Nodes z1, z2 and z3 in the zones A, B and C. `counts` is the number of pods with `app=auto` on each Node.
fn sim_with_zones(counts: [u8; 3]) -> Sim {
    let mut sim = Sim::new(100);
    sim.node_deleted("n1");
    sim.nodes.clear();
    for (zone, (name, count)) in ["A", "B", "C"].into_iter().zip(["z1", "z2", "z3"].into_iter().zip(counts)) {
        sim.node(node(name, Some(zone)));
        for i in 0..count {
            sim.pod(on_node(
                pod(&format!("{name}-{i}"), "auto", &format!("10.{}.0.{i}", zone.as_bytes()[0])),
                name,
            ));
        }
    }
    sim
}

fn topology_auto_service(name: &str) -> service_client::objects::ServiceWire {
    let mut service = service(name, "auto");
    service.metadata.annotations = Pairs(vec![Pair(keys::TOPOLOGY_MODE.into(), "Auto".into())]);
    service
}

/// Returns how many endpoints of a Service have a zone hint, and how many of them are hinted for their own zone.
fn count_hints(sim: &Sim, service: &str) -> (usize, usize) {
    let endpoints: Vec<&EndpointWire> = sim.slices_of(service).flat_map(|s| &s.endpoints).collect();
    let zone = |e: &EndpointWire| e.hints.as_ref().and_then(|h| h.for_zones.first()).map(|z| z.name.clone());
    let given = endpoints.iter().filter(|e| zone(e).is_some()).count();
    (given, endpoints.iter().filter(|e| zone(e).is_some() && zone(e) == e.zone).count())
}

#[test]
fn p08_withheld_hints_are_reported_with_the_cause_and_the_numbers() {
    let mut sim = sim_with_zones([4, 4, 3]);
    let mut prefer_zone = service("prefer-zone", "auto");
    prefer_zone.spec.traffic_distribution = Some("PreferSameZone".into());
    sim.service(prefer_zone);
    sim.service(topology_auto_service("auto"));
    sim.settle();
    assert_eq!(count_hints(&sim, "prefer-zone"), (11, 11));
    assert_eq!(count_hints(&sim, "auto"), (0, 0));
    let event_messages = |sim: &Sim| {
        sim.events.iter().filter(|n| &*n.name == "auto").map(|n| n.message.clone()).collect::<Vec<_>>()
    };
    let reported = event_messages(&sim);
    assert_eq!(reported.len(), 1);
    for fragment in [
        "MinAllocationExceedsOverloadThreshold",
        "11 ready endpoints",
        "3 zones",
        "wanted share 33%",
        "reached 27% (3)",
        "12 endpoints would be enough",
    ] {
        assert!(reported[0].contains(fragment), "{fragment} is not in {}", reported[0]);
    }

    sim.pod(on_node(pod("z3-3", "auto", "10.67.0.3"), "z3"));
    sim.settle();
    assert_eq!(count_hints(&sim, "auto"), (12, 12));
    assert_eq!(sim.events.iter().filter(|n| n.reason == "TopologyAwareHintsEnabled").count(), 1);

    let mut writes = BTreeMap::new();
    for (change, expected) in [
        (node("z1", None), "InsufficientNodeInfo"),
        (
            {
                let mut z2 = node("z2", Some("B"));
                z2.status.allocatable = vec![ResourceWire::cpu("0")];
                z2
            },
            "InsufficientNodeInfo",
        ),
    ] {
        let name = change.metadata.name.clone();
        let original = sim.nodes[&name].clone();
        sim.events.clear();
        sim.node(change);
        writes.insert(format!("{name} lacks its zone or CPU"), sim.settle());
        assert_eq!(count_hints(&sim, "auto").0, 0);
        assert_eq!(event_messages(&sim).len(), 1, "one change emits one Event: {:?}", event_messages(&sim));
        assert!(
            event_messages(&sim)[0].contains(expected) && event_messages(&sim)[0].contains(&name),
            "{:?}",
            event_messages(&sim)
        );
        for i in 0..5 {
            sim.change_service("auto", |s| {
                s.metadata.labels = Pairs(vec![Pair("touched".into(), i.to_string())]);
            });
            sim.settle();
        }
        assert_eq!(event_messages(&sim).len(), 1, "another reconcile does not repeat the Event");
        sim.node(original);
        sim.settle();
        assert_eq!(count_hints(&sim, "auto"), (12, 12), "hints are restored immediately");
    }
    assert!(writes.values().all(|n| *n <= 2), "one write for each slice: {writes:?}");

    sim.events.clear();
    let names: Vec<String> = sim.pods.keys().skip(2).cloned().collect();
    for name in names {
        sim.remove_pod(&name);
    }
    sim.settle();
    assert_eq!(count_hints(&sim, "auto").0, 0);
    assert!(event_messages(&sim)[0].contains("InsufficientEndpoints"), "{:?}", event_messages(&sim));
}

#[test]
fn p12_named_target_ports_are_resolved_for_each_pod() {
    let mut sim = Sim::new(100);
    let mut multi_container = service("multi-container", "multi-container");
    multi_container.spec.ports = vec![named_port("", 80, "grpc")];
    sim.service(multi_container);
    sim.pod(with_ports(
        with_ports(pod("m1", "multi-container", "10.0.0.1"), &[("grpc", 5001, "TCP")]),
        &[("grpc", 5002, "TCP")],
    ));
    sim.pod(with_ports(
        with_ports(pod("m2", "multi-container", "10.0.0.2"), &[("grpc", 5001, "UDP")]),
        &[("grpc", 5003, "TCP")],
    ));
    sim.pod(pod("m3", "multi-container", "10.0.0.3"));
    let mut two_ports = service("two-ports", "two-ports");
    two_ports.spec.ports = vec![named_port("a", 80, "one"), named_port("b", 81, "two")];
    sim.service(two_ports);
    sim.pod(with_ports(pod("g1", "two-ports", "10.0.1.1"), &[("one", 3000, "TCP")]));
    sim.pod(with_ports(pod("g2", "two-ports", "10.0.1.2"), &[("two", 3000, "TCP")]));
    sim.pod(with_ports(pod("g3", "two-ports", "10.0.1.3"), &[("one", 3000, "TCP"), ("two", 3001, "TCP")]));
    sim.settle();

    let published = |service: &str| -> BTreeMap<String, Vec<(String, i32)>> {
        let ports = |s: &SliceWire| {
            let mut ports: Vec<_> =
                s.ports.iter().map(|p| (p.name.clone().unwrap_or_default(), p.port.unwrap())).collect();
            ports.sort();
            ports
        };
        let each = sim
            .slices_of(service)
            .flat_map(|s| s.endpoints.iter().map(move |e| (e.addresses[0].clone(), ports(s))));
        each.collect()
    };
    let port = |name: &str, number| (name.to_owned(), number);
    assert_eq!(published("multi-container")["10.0.0.1"], [port("", 5001)]);
    assert_eq!(published("multi-container")["10.0.0.2"], [port("", 5003)]);
    assert_eq!(published("multi-container")["10.0.0.3"], []);
    assert_eq!(published("two-ports")["10.0.1.1"], [port("a", 3000)]);
    assert_eq!(published("two-ports")["10.0.1.2"], [port("b", 3000)]);
    assert_eq!(published("two-ports")["10.0.1.3"], [port("a", 3000), port("b", 3001)]);
    assert_eq!(sim.slices_of("two-ports").count(), 3);

    let pairs = |service: &str| {
        let mut pairs: Vec<(String, i32)> = sim.endpoints[service]
            .subsets
            .iter()
            .flat_map(|s| {
                s.addresses.iter().flat_map(|a| s.ports.iter().map(|p| (a.ip.clone(), p.port.unwrap())))
            })
            .collect();
        pairs.sort();
        pairs
    };
    let expected: Vec<(String, i32)> = published("two-ports")
        .into_iter()
        .flat_map(|(ip, ports)| ports.into_iter().map(move |(_, n)| (ip.clone(), n)))
        .collect();
    assert_eq!(pairs("two-ports"), expected, "the Endpoints object has the same ports");

    let reported: Vec<Value> = explain(&sim.context.state.lock().index, "default", "multi-container")
        .iter()
        .map(|line| json!(line))
        .collect();
    let reported = json!(reported).to_string();
    assert!(reported.contains("m3 has no port grpc/TCP"), "{reported}");
    assert!(reported.contains("m1 has grpc/TCP more than once; using 5001, ignoring 5002"), "{reported}");
}

#[test]
fn p15_a_late_zone_label_restores_the_hints() {
    let mut sim = sim_with_zones([4, 4, 4]);
    sim.service(topology_auto_service("auto"));
    sim.settle();
    assert_eq!(count_hints(&sim, "auto"), (12, 12));
    sim.node(node("z5", None));
    let writes_to_remove = sim.settle();
    sim.node(node("z5", Some("B")));
    let writes_to_restore = sim.settle();
    assert_eq!(count_hints(&sim, "auto").0, 12, "adding the zone label is enough to restore all hints");
    assert!(
        writes_to_remove <= 1 && writes_to_restore <= 1,
        "{writes_to_remove} and {writes_to_restore} writes"
    );
}

/// The annotation takes precedence over `trafficDistribution`, and also removes the Node hints that the field had set.
#[test]
fn adding_the_topology_annotation_removes_node_hints() {
    let mut sim = sim_with_zones([4, 4, 4]);
    let annotated = topology_auto_service("auto");
    let mut same_node = annotated.clone();
    same_node.metadata.annotations = service("auto", "auto").metadata.annotations;
    same_node.spec.traffic_distribution = Some("PreferSameNode".into());
    sim.service(same_node);
    sim.settle();
    let for_nodes = |sim: &Sim| {
        let endpoints = sim.slices_of("auto").flat_map(|slice| &slice.endpoints);
        endpoints.filter(|e| e.hints.as_ref().is_some_and(|h| !h.for_nodes.is_empty())).count()
    };
    assert_eq!(for_nodes(&sim), 12);
    sim.change_service("auto", |s| s.metadata.annotations = annotated.metadata.annotations);
    assert_eq!(sim.settle(), 1, "the only slice is written once");
    assert_eq!((count_hints(&sim, "auto"), for_nodes(&sim)), ((12, 12), 0));
}
