//! Pods that have an address but are not endpoints, and the Events that report why.

use rstest::rstest;
use service_api::keys;
use service_client::objects::{Pair, PodWire};

use super::objects::{only_slice, relist_services, touch};
use super::server::{Sim, node, pod, service};

fn on_node(node: &str, mut pod: PodWire) -> PodWire {
    pod.spec.node_name = node.into();
    pod
}

fn take_warnings(sim: &mut Sim) -> Vec<String> {
    sim.settle();
    std::mem::take(&mut sim.events)
        .into_iter()
        .filter(|note| {
            note.warning
                && ["FailedToUpdateEndpointSlices", "TrafficDistributionIncomplete"].contains(&note.reason)
        })
        .map(|note| note.message)
        .collect()
}

#[test]
fn a_pod_whose_node_does_not_exist_is_reported_once() {
    let mut sim = Sim::new(100);
    sim.pod(pod("p1", "web", "10.1.0.1"));
    sim.pod(on_node("n2", pod("p2", "web", "10.1.0.2")));
    sim.service(service("web", "web"));
    assert_eq!(
        take_warnings(&mut sim),
        ["Error updating Endpoint Slices for Service default/web: skipping Pod p2 for Service default/web: \
          Node n2 Not Found"]
    );
    assert_eq!(sim.slice_addresses("web"), ["10.1.0.1"]);

    // Neither a change of another pod nor another reconcile repeats the Event.
    sim.set_ready("p1", false);
    assert_eq!(take_warnings(&mut sim), Vec::<String>::new());
    sim.change_service("web", |s| s.metadata.generation += 1);
    assert_eq!(take_warnings(&mut sim), Vec::<String>::new());

    // A second pod on the missing Node gets a new Event, which names only that pod.
    sim.pod(on_node("n2", pod("p3", "web", "10.1.0.3")));
    let warnings = take_warnings(&mut sim);
    assert_eq!(warnings.len(), 1);
    assert!(warnings[0].contains("skipping Pod p3 for"), "{warnings:?}");

    // The Node is created. When it is deleted again, a new Event is emitted.
    sim.node(node("n2", None));
    assert_eq!(take_warnings(&mut sim), Vec::<String>::new());
    assert_eq!(sim.slice_addresses("web"), ["10.1.0.1", "10.1.0.2", "10.1.0.3"]);
    sim.nodes.remove("n2");
    sim.node_deleted("n2");
    sim.set_ready("p2", false);
    let warnings = take_warnings(&mut sim);
    assert_eq!(warnings.len(), 1);
    assert!(
        warnings[0].contains("skipping Pod p2 for") && warnings[0].ends_with("and 1 more such Pods"),
        "{warnings:?}"
    );
}

#[test]
fn a_pod_without_a_node_is_reported() {
    let mut sim = Sim::new(100);
    sim.pod(on_node("", pod("unbound", "web", "10.1.0.1")));
    sim.service(service("web", "web"));
    let warnings = take_warnings(&mut sim);
    assert_eq!(warnings.len(), 1);
    assert!(
        warnings[0].ends_with("skipping Pod unbound for Service default/web: it is not bound to a Node"),
        "{warnings:?}"
    );
}

#[test]
fn publish_not_ready_addresses_includes_pods_whose_node_does_not_exist() {
    let mut sim = Sim::new(100);
    sim.pod(on_node("n2", pod("p2", "web", "10.1.0.2")));
    let mut publish_all = service("web", "web");
    publish_all.spec.publish_not_ready_addresses = true;
    sim.service(publish_all);
    assert_eq!(take_warnings(&mut sim), Vec::<String>::new());
    assert_eq!(sim.slice_addresses("web"), ["10.1.0.2"]);
}

#[test]
fn a_pod_without_a_node_is_left_out_and_does_not_block_other_pods() {
    let mut sim = Sim::new(100);
    sim.pod(pod("p1", "web", "10.1.0.1"));
    sim.service(service("web", "web"));
    let mut publish_all = service("publish-all", "web");
    publish_all.spec.publish_not_ready_addresses = true;
    sim.service(publish_all);
    let mut unbound = pod("p2", "web", "10.1.0.2");
    unbound.spec.node_name = String::new();
    sim.pod(unbound);
    sim.settle();
    sim.pod(pod("p3", "web", "10.1.0.3"));
    sim.settle();
    assert_eq!(sim.endpoints_addresses("web"), ["10.1.0.1", "10.1.0.3"]);
    assert_eq!(sim.slice_addresses("web"), ["10.1.0.1", "10.1.0.3"]);
    assert_eq!(sim.endpoints_addresses("publish-all"), ["10.1.0.1", "10.1.0.2", "10.1.0.3"]);
    let node = |ip: &str| {
        let addresses = &sim.endpoints["publish-all"].subsets[0].addresses;
        addresses.iter().find(|a| a.ip == ip).unwrap().node_name.clone()
    };
    assert_eq!((node("10.1.0.1"), node("10.1.0.2")), (Some("n1".to_owned()), None));
}

#[rstest]
#[case::time_passes(|_: &mut Sim| {}, true)]
#[case::another_node_returns(|sim: &mut Sim| {
    sim.node_deleted("n1");
    sim.node(node("n1", Some("zone-c")));
}, true)]
#[case::the_shares_of_the_zones_change(|sim: &mut Sim| sim.node(node("n3", Some("zone-c"))), true)]
#[case::a_node_is_judged(|sim: &mut Sim| sim.context.update(|state| state.set_silent(&"n1".into(), false)), true)]
#[case::the_slice_is_repaired(|sim: &mut Sim| sim.delete_slice_as_other_client(&only_slice(sim, "web").metadata.name.clone()), true)]
#[case::services_are_relisted(relist_services, true)]
#[case::the_service_changes(|sim: &mut Sim| touch(sim, "web"), false)]
#[case::another_pod_changes(|sim: &mut Sim| sim.set_ready("p1", false), false)]
#[case::the_controller_restarts(Sim::restart, false)]
fn the_pod_of_a_deleted_node_stays_until_the_service_or_a_pod_changes(
    #[case] event: fn(&mut Sim),
    #[case] stays: bool,
) {
    let mut sim = Sim::new(100);
    // With these shares, two pods get no hints that the deletion could overload.
    sim.node(node("n2", Some("zone-b")));
    sim.node(node("spare", Some("zone-b")));
    sim.pod(pod("p1", "web", "10.1.0.1"));
    sim.pod(on_node("n2", pod("p2", "web", "10.1.0.2")));
    let mut web = service("web", "web");
    web.metadata.annotations.0.push(Pair(keys::TOPOLOGY_MODE.into(), "Auto".into()));
    sim.service(web);
    sim.settle();
    sim.nodes.remove("n2");
    sim.node_deleted("n2");
    sim.settle();
    event(&mut sim);
    sim.settle();

    let endpoint =
        only_slice(&sim, "web").endpoints.iter().find(|endpoint| endpoint.addresses == ["10.1.0.2"]);
    assert_eq!(endpoint.map(|endpoint| endpoint.zone.as_deref()), stays.then_some(Some("zone-b")));
    assert_eq!(sim.endpoints_addresses("web").len(), 2, "the Endpoints ignore Nodes");
    let mut anomalies = crate::cache::anomalies::Anomalies::default();
    sim.context.state.lock().index.count_anomalies("default", &mut anomalies);
    assert_eq!((anomalies.left_out.iter().sum(), anomalies.disagreements), (usize::from(!stays), 0));
}

#[test]
fn hints_that_proxies_ignore_are_reported_once() {
    let mut sim = Sim::new(100);
    for i in 0..11 {
        sim.pod(pod(&format!("p{i}"), "web", &format!("10.1.0.{i}")));
    }
    sim.node(node("zoneless-node", None));
    sim.pod(on_node("zoneless-node", pod("zoneless-pod", "web", "10.1.0.99")));
    let mut prefer_close = service("web", "web");
    prefer_close.spec.traffic_distribution = Some("PreferClose".into());
    sim.service(prefer_close);
    let warnings = take_warnings(&mut sim);
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(
        warnings[0].contains("1 of 12 ready endpoints")
            && warnings[0].contains("Pod zoneless-pod on Node zoneless-node"),
        "{warnings:?}"
    );
    sim.set_ready("p3", false);
    assert_eq!(take_warnings(&mut sim), Vec::<String>::new(), "the warning is not repeated");
    // The problem ends and then recurs, which emits a new Event.
    sim.set_ready("zoneless-pod", false);
    assert_eq!(take_warnings(&mut sim), Vec::<String>::new());
    sim.set_ready("zoneless-pod", true);
    assert_eq!(take_warnings(&mut sim).len(), 1);
    // No Event is emitted if none of the endpoints has a zone.
    sim.node(node("n1", None));
    assert_eq!(take_warnings(&mut sim), Vec::<String>::new());
}

/// A Service with `topology-mode: Auto`, and one pod on each of `count` Nodes in each of the zones `a` and `b`.
fn sim_with_zones(count: usize) -> Sim {
    let mut sim = Sim::new(100);
    sim.node_deleted("n1");
    for (network, zone) in ["a", "b"].into_iter().enumerate() {
        for number in 0..count {
            let name = format!("{zone}{number}");
            sim.node(node(&name, Some(zone)));
            sim.pod(on_node(&name, pod(&name, "web", &format!("10.1.{network}.{number}"))));
        }
    }
    let mut web = service("web", "web");
    web.metadata.annotations.0.push(Pair(keys::TOPOLOGY_MODE.into(), "Auto".into()));
    sim.service(web);
    sim.settle();
    sim
}

fn hinted_pods(sim: &mut Sim) -> Vec<String> {
    sim.settle();
    let hinted = only_slice(sim, "web").endpoints.iter().filter(|endpoint| endpoint.hints.is_some());
    let mut pods: Vec<_> = hinted.filter_map(|endpoint| endpoint.node_name.clone()).collect();
    pods.sort();
    pods
}

#[rstest]
#[case::one_node(2, &["a1"], &["a0", "b0", "b1"])]
#[case::two_nodes_at_once(2, &["a1", "b1"], &["a0", "b0"])]
#[case::no_overload(4, &["a3"], &["a0", "a1", "a2", "a3", "b0", "b1", "b2", "b3"])]
fn the_pods_of_deleted_nodes_leave_if_that_overloads_their_hints(
    #[case] count: usize,
    #[case] deleted: &[&str],
    #[case] expected: &[&str],
) {
    let mut sim = sim_with_zones(count);
    for name in deleted {
        sim.node_deleted(name);
    }
    assert_eq!(hinted_pods(&mut sim), expected);
    assert_eq!(sim.slice_addresses("web").len(), expected.len());
}

#[test]
fn hints_that_upstream_would_not_have_given_remove_no_pod() {
    let mut sim = sim_with_zones(2);
    sim.node(node("without-zone", None));
    assert_eq!(hinted_pods(&mut sim), [""; 0]);
    sim.node_deleted("without-zone");
    assert_eq!(hinted_pods(&mut sim).len(), 4);
    sim.node_deleted("a1");
    sim.settle();
    assert_eq!(sim.slice_addresses("web").len(), 4);
}
