//! Tests how the controllers react to edits by other clients. `Sim::settle` runs the controllers and returns the number of writes.

use rstest::rstest;
use service_api::keys;
use service_client::objects::{EndpointWire, Pair, Pairs, RefWire, SliceWire};
use service_controller::controller::{ControllerId, Key};

use super::objects::{
    annotation, endpoints, only_slice, relist_services, service_without_selector, sim_with_two_pods, touch,
};
use super::server::{Sim, WriteOutcome, named_port, node, pod, service, with_ports};

/// Edits the only slice of a Service as another client. If `changes_content` is true, the slice's generation is incremented.
fn edit(sim: &mut Sim, service: &str, changes_content: bool, change: impl FnOnce(&mut SliceWire)) -> String {
    let mut slice = only_slice(sim, service).clone();
    slice.metadata.generation += i64::from(changes_content);
    change(&mut slice);
    let name = slice.metadata.name.clone();
    sim.put_slice_as_other_client(slice);
    name
}

#[test]
fn a_slice_without_owner_is_replaced() {
    let mut sim = sim_with_two_pods();
    let name = edit(&mut sim, "web", false, |s| s.metadata.owner_references.clear());
    assert_eq!(sim.settle(), 2);
    assert_ne!(only_slice(&sim, "web").metadata.name, name);

    // The slice is also replaced if its labels are wrong too.
    let mut sim = sim_with_two_pods();
    let name = edit(&mut sim, "web", true, |s| {
        s.metadata.owner_references.clear();
        s.metadata.labels.0.push(Pair(keys::HEADLESS.into(), String::new()));
    });
    assert_eq!(sim.settle(), 2);
    assert_ne!(only_slice(&sim, "web").metadata.name, name);

    // After a restart, the process knows the slice only from a list. A change to its metadata must still trigger a reconcile.
    let mut sim = sim_with_two_pods();
    sim.restart();
    assert_eq!(sim.settle(), 0);
    let name = edit(&mut sim, "web", false, |s| s.metadata.owner_references.clear());
    assert_eq!(sim.settle(), 2);
    assert_ne!(only_slice(&sim, "web").metadata.name, name);
}

#[test]
fn a_slice_with_another_manager_is_replaced_even_after_a_restart() {
    let change_manager = |sim: &mut Sim| {
        edit(sim, "web", true, |slice| {
            for Pair(key, value) in &mut slice.metadata.labels.0 {
                if key == keys::MANAGED_BY {
                    "someone.example.test".clone_into(value);
                }
            }
        })
    };
    let mut sim = sim_with_two_pods();
    change_manager(&mut sim);
    assert_eq!(sim.settle(), 1);
    assert_eq!(sim.slices_of("web").count(), 2);
    let mut sim = sim_with_two_pods();
    sim.restart();
    sim.settle();
    change_manager(&mut sim);
    assert_eq!(sim.settle(), 1);
    assert_eq!(sim.slices_of("web").count(), 2);
}

#[test]
fn a_deleted_slice_is_recreated_even_after_a_restart() {
    for restarted in [false, true] {
        let mut sim = sim_with_two_pods();
        if restarted {
            sim.restart();
            assert_eq!(sim.settle(), 0);
        }
        let name = only_slice(&sim, "web").metadata.name.clone();
        sim.delete_slice_as_other_client(&name);
        assert_eq!(sim.settle(), 1);
        assert_eq!(sim.slice_addresses("web"), ["10.1.0.1", "10.1.0.2"]);
    }
}

#[test]
fn a_slice_that_only_gains_endpoints_keeps_its_labels() {
    let mut sim = sim_with_two_pods();
    sim.change_service("web", |service| service.spec.cluster_ip = "None".into());
    sim.settle();
    let headless = |sim: &Sim| label_of(only_slice(sim, "web"), keys::HEADLESS);
    edit(&mut sim, "web", true, |slice| {
        slice.metadata.labels.0.retain(|Pair(key, _)| key != keys::HEADLESS);
        slice.metadata.labels.0.push(Pair(keys::HEADLESS.into(), "mine".into()));
    });
    assert_eq!(sim.settle(), 0, "proxies do not read the value of the label");
    sim.pod(pod("p3", "web", "10.1.0.3"));
    assert_eq!(sim.settle(), 2, "the slice and the Endpoints are written");
    assert_eq!(headless(&sim).as_deref(), Some("mine"));
    sim.set_ready("p1", false);
    sim.settle();
    assert_eq!(
        headless(&sim).as_deref(),
        Some(""),
        "the labels are rewritten when an endpoint of the slice changes"
    );
}

/// Returns the value of a slice's label.
fn label_of(slice: &SliceWire, key: &str) -> Option<String> {
    slice.metadata.labels.0.iter().find(|Pair(k, _)| k == key).map(|Pair(_, v)| v.clone())
}

#[test]
fn an_update_of_hints_changes_no_other_field() {
    let mut sim = sim_with_two_pods();
    let version = |slice: &SliceWire, ip: &str| {
        let has_address = |endpoint: &&EndpointWire| endpoint.addresses == [ip.to_owned()];
        let endpoint = slice.endpoints.iter().find(has_address);
        endpoint.unwrap().target_ref.as_ref().unwrap().resource_version.clone()
    };
    edit(&mut sim, "web", true, |slice| {
        for endpoint in &mut slice.endpoints {
            endpoint.target_ref.as_mut().unwrap().resource_version = Some("77".into());
        }
    });
    assert_eq!(sim.settle(), 0);
    sim.change_service("web", |s| s.spec.traffic_distribution = Some("PreferClose".into()));
    assert_eq!(sim.settle(), 1);
    assert_eq!(version(only_slice(&sim, "web"), "10.1.0.1").as_deref(), Some("77"));
    sim.set_ready("p2", false);
    sim.settle();
    assert_eq!(version(only_slice(&sim, "web"), "10.1.0.2"), None, "a changed endpoint is rebuilt");
}

#[test]
fn an_empty_slice_is_deleted_with_the_last_pod_that_has_its_ports() {
    let mut sim = Sim::new(100);
    let mut on_missing_node = pod("on-missing-node", "web", "10.1.0.1");
    on_missing_node.spec.node_name = "missing-node".into();
    sim.pod(on_missing_node);
    let mut web = service("web", "web");
    web.spec.ports = vec![named_port("", 80, "http")];
    sim.service(web);
    sim.settle();
    sim.pod(with_ports(pod("p1", "web", "10.1.0.2"), &[("http", 8080, "TCP")]));
    sim.settle();
    assert_eq!(sim.slices_of("web").count(), 2, "each set of ports has a slice, even without endpoints");
    assert_eq!(
        sim.context.state.lock().index.sizes(100, 1000).slices.desired,
        1,
        "the empty slice does not count as a desired slice"
    );
    sim.remove_pod("on-missing-node");
    sim.settle();
    assert_eq!(only_slice(&sim, "web").ports[0].port, Some(8080));
}

#[rstest]
#[case::time_passes(|_: &mut Sim| {}, true)]
#[case::a_node_changes(|sim: &mut Sim| sim.node(node("n1", None)), true)]
#[case::a_node_is_judged(|sim: &mut Sim| sim.context.update(|state| state.set_silent(&"n1".into(), false)), true)]
#[case::endpoints_are_relisted(Sim::interrupt_watches, true)]
#[case::services_are_relisted(relist_services, true)]
#[case::the_selector_is_removed(|sim: &mut Sim| sim.change_service("web", |web| web.spec.selector = Pairs::default()), true)]
#[case::the_service_changes(|sim: &mut Sim| touch(sim, "web"), false)]
#[case::a_pod_changes(|sim: &mut Sim| sim.set_ready("p2", false), false)]
#[case::they_are_deleted(|sim: &mut Sim| sim.delete_endpoints_as_other_client("web"), false)]
#[case::the_controller_restarts(Sim::restart, false)]
fn edited_endpoints_stay_until_the_service_or_a_pod_changes(
    #[case] event: fn(&mut Sim),
    #[case] stays: bool,
) {
    let mut sim = sim_with_two_pods();
    sim.put_endpoints_as_other_client(endpoints("web", &["192.0.2.9"]));
    sim.settle();
    event(&mut sim);
    sim.settle();
    let expected = if stays { &["192.0.2.9"][..] } else { &["10.1.0.1", "10.1.0.2"] };
    assert_eq!(sim.endpoints_addresses("web"), expected);
}

#[test]
fn an_unready_pod_that_finishes_neither_undoes_an_edit_nor_removes_the_pods_of_a_deleted_node() {
    let mut sim = sim_with_two_pods();
    sim.set_ready("p2", false);
    sim.settle();
    sim.put_endpoints_as_other_client(endpoints("web", &["192.0.2.9"]));
    sim.node_deleted("n1");
    sim.change_pod("p2", |pod| pod.status.phase = "Succeeded".into());
    sim.settle();
    assert_eq!(sim.slice_addresses("web"), ["10.1.0.1"]);
    assert_eq!(sim.endpoints_addresses("web"), ["192.0.2.9"]);
}

#[test]
fn an_edit_of_endpoints_does_not_cancel_the_pending_change_of_a_pod() {
    let mut sim = sim_with_two_pods();
    sim.remove_pod("p2");
    sim.put_endpoints_as_other_client(endpoints("web", &["192.0.2.9"]));
    sim.settle();
    assert_eq!(sim.endpoints_addresses("web"), ["10.1.0.1"]);
}

#[test]
fn our_own_write_is_not_an_edit_if_its_response_was_lost() {
    let mut sim = sim_with_two_pods();
    let pod = sim.pods["p2"].clone();
    sim.slow_watch = true;
    sim.remove_pod("p2");
    sim.write_outcomes = vec![WriteOutcome::ResponseLost];
    sim.reconcile(&Key::new(ControllerId::Endpoints, &"default".into(), &"web".into()));
    sim.pod(pod);
    sim.settle();
    sim.catch_up();
    sim.settle();
    assert_eq!(sim.endpoints_addresses("web"), ["10.1.0.1", "10.1.0.2"]);
}

#[test]
fn the_resource_version_in_a_target_ref_is_ignored() {
    let mut sim = Sim::new(100);
    sim.pod(pod("p1", "web", "10.1.0.1"));
    sim.service(service("web", "web"));
    sim.settle();
    let set_version = |target: &mut Option<RefWire>| {
        target.as_mut().unwrap().resource_version = Some("77".into());
    };
    let mut slice = only_slice(&sim, "web").clone();
    set_version(&mut slice.endpoints[0].target_ref);
    sim.put_slice_as_other_client(slice);
    let mut edited = sim.endpoints["web"].clone();
    set_version(&mut edited.subsets[0].addresses[0].target_ref);
    sim.put_endpoints_as_other_client(edited);
    touch(&mut sim, "web");
    assert_eq!(sim.settle(), 0);

    sim.service(service_without_selector("custom"));
    let mut custom = endpoints("custom", &["10.1.0.9"]);
    let target = RefWire {
        kind: Some("Pod".into()),
        namespace: Some("default".into()),
        name: Some("p9".into()),
        ..RefWire::default()
    };
    custom.subsets[0].addresses[0].target_ref = Some(target);
    sim.put_endpoints_as_other_client(custom.clone());
    sim.settle();
    set_version(&mut custom.subsets[0].addresses[0].target_ref);
    sim.put_endpoints_as_other_client(custom);
    assert_eq!(sim.settle(), 0, "the mirrored slice needs no update");
}

#[rstest]
#[case::to_another_service(Some("other"))]
#[case::to_none(None)]
fn a_slice_is_replaced_if_its_service_label_changes(#[case] new_service: Option<&str>) {
    let mut sim = Sim::new(100);
    sim.service(service("web", "web"));
    sim.pod(pod("p1", "web", "10.1.0.1"));
    sim.service(service_without_selector("custom"));
    sim.put_endpoints_as_other_client(endpoints("custom", &["10.1.0.9"]));
    sim.settle();
    for (name, address) in [("web", "10.1.0.1"), ("custom", "10.1.0.9")] {
        let mut edited = only_slice(&sim, name).clone();
        edited.metadata.labels.0.retain(|Pair(key, _)| key != keys::SERVICE_NAME);
        let new_service = new_service.map(|service| Pair(keys::SERVICE_NAME.to_owned(), service.to_owned()));
        edited.metadata.labels.0.extend(new_service);
        sim.put_slice_as_other_client(edited);
        sim.settle();
        let slice = only_slice(&sim, name);
        assert_eq!(slice.endpoints.iter().flat_map(|e| &e.addresses).collect::<Vec<_>>(), [address]);
    }
}

#[test]
fn a_deleted_slice_with_a_finalizer_does_not_block_updates() {
    let mark_terminating = |sim: &mut Sim, service: &str| {
        let mut slice = only_slice(sim, service).clone();
        slice.metadata.finalizers = vec!["example.test/hold".into()];
        slice.metadata.deletion_timestamp = Some("2031-01-01T00:00:00Z".into());
        let name = slice.metadata.name.clone();
        sim.put_slice_as_other_client(slice);
        name
    };
    let mut sim = Sim::new(100);
    sim.pod(pod("p1", "web", "10.1.0.1"));
    sim.service(service("web", "web"));
    sim.settle();
    let terminating_slice = mark_terminating(&mut sim, "web");
    sim.settle();
    sim.pod(pod("p2", "web", "10.1.0.2"));
    sim.set_ready("p1", false);
    sim.settle();
    let alive: Vec<&SliceWire> =
        sim.slices_of("web").filter(|s| s.metadata.name != terminating_slice).collect();
    assert_eq!(alive.len(), 1);
    let readiness: Vec<_> =
        alive[0].endpoints.iter().map(|e| (e.addresses[0].as_str(), e.conditions.ready)).collect();
    assert_eq!(readiness, [("10.1.0.1", Some(false)), ("10.1.0.2", Some(true))]);
    sim.delete_slice_as_other_client(&terminating_slice);
    assert_eq!(sim.settle(), 0);

    sim.service(service_without_selector("custom"));
    sim.put_endpoints_as_other_client(endpoints("custom", &["10.1.0.9"]));
    sim.settle();
    let terminating_slice = mark_terminating(&mut sim, "custom");
    sim.put_endpoints_as_other_client(endpoints("custom", &["10.1.0.8"]));
    sim.settle();
    let alive: Vec<&SliceWire> =
        sim.slices_of("custom").filter(|s| s.metadata.name != terminating_slice).collect();
    assert_eq!((alive.len(), alive[0].endpoints[0].addresses[0].as_str()), (1, "10.1.0.8"));
    sim.delete_slice_as_other_client(&terminating_slice);
    assert_eq!(sim.settle(), 0);
}

#[test]
fn foreign_annotations_and_finalizers_survive_the_removal_of_the_last_pod() {
    let mut sim = Sim::new(100);
    sim.pod(pod("p1", "web", "10.1.0.1"));
    sim.service(service("web", "web"));
    sim.settle();
    let mut slice = only_slice(&sim, "web").clone();
    let name = slice.metadata.name.clone();
    slice.metadata.annotations.0.push(Pair("by".into(), "hand".into()));
    slice.metadata.finalizers = vec!["example.test/hold".into()];
    sim.put_slice_as_other_client(slice);
    sim.remove_pod("p1");
    sim.settle();
    let placeholder = only_slice(&sim, "web");
    assert_eq!((placeholder.metadata.name.as_str(), placeholder.endpoints.len()), (name.as_str(), 0));
    assert_eq!(annotation(&placeholder.metadata, "by"), Some("hand"));
    assert_eq!(annotation(&placeholder.metadata, keys::TRIGGER_TIME), None);
    assert_eq!(placeholder.metadata.finalizers, ["example.test/hold"]);
}
