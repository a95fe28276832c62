//! Pods that have an address but are not endpoints, and the Events that report why.

use service_client::objects::PodWire;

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
    sim.change_pod("p2", |pod| pod.spec.hostname = "h".into());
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

#[test]
fn a_pod_on_a_missing_node_is_left_out_of_slices_and_endpoints() {
    let mut sim = Sim::new(100);
    sim.pod(pod("p1", "web", "10.1.0.1"));
    sim.pod(on_node("n2", pod("p2", "web", "10.1.0.2")));
    sim.service(service("web", "web"));
    sim.settle();
    assert_eq!(
        (sim.endpoints_addresses("web"), sim.slice_addresses("web")),
        (vec!["10.1.0.1".into()], vec!["10.1.0.1".into()])
    );
    sim.node(node("n2", None));
    sim.settle();
    assert_eq!(sim.endpoints_addresses("web"), ["10.1.0.1", "10.1.0.2"]);
    sim.nodes.remove("n2");
    sim.node_deleted("n2");
    sim.settle();
    assert_eq!(sim.endpoints_addresses("web"), ["10.1.0.1"], "the change is noticed immediately");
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
