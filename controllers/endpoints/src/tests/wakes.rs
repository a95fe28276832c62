//! Tests which changes trigger a reconcile immediately, which trigger a delayed reconcile, and which trigger no reconcile.

use service_client::objects::{Pair, Pairs, SubsetPortWire};
use service_controller::controller::ControllerId;
use service_controller::reconcile::pacing::Urgency;

use super::objects::{
    annotation, endpoints, only_slice, service_without_selector, set_ready_condition, sim_with_two_pods,
    trigger_times,
};
use super::server::{Sim, pod, service};

#[test]
fn a_mirror_is_not_reconciled_when_the_labels_of_its_service_change() {
    let mut sim = Sim::new(100);
    sim.service(service_without_selector("custom"));
    sim.put_endpoints_as_other_client(endpoints("custom", &["10.1.0.9"]));
    sim.settle();
    let mut edited = only_slice(&sim, "custom").clone();
    edited.metadata.annotations.0.push(Pair("note".into(), "mine".into()));
    sim.put_slice_as_other_client(edited);
    assert_eq!(sim.settle(), 0);
    sim.change_service("custom", |s| s.metadata.labels.0.push(Pair("tier".into(), "back".into())));
    assert_eq!(sim.settle(), 0);
    assert_eq!(annotation(&only_slice(&sim, "custom").metadata, "note"), Some("mine"));

    let mut changed = endpoints("custom", &["10.1.0.9"]);
    changed.subsets[0].ports = vec![SubsetPortWire { port: Some(81), ..SubsetPortWire::default() }];
    sim.put_endpoints_as_other_client(changed);
    assert_eq!(sim.settle(), 1);
}

#[test]
fn recreating_deleted_endpoints_is_debounced_in_case_the_service_was_deleted() {
    let mut sim = sim_with_two_pods();
    sim.delete_endpoints_as_other_client("web");
    let work = sim.take_work();
    let urgency =
        work.iter().find(|(key, _)| key.controller == ControllerId::Endpoints).map(|(_, urgency)| *urgency);
    assert_eq!(urgency, Some(Urgency::Debounced), "the reconcile is debounced");
}

#[test]
fn any_update_of_a_terminating_pod_triggers_a_reconcile() {
    let mut sim = sim_with_two_pods();
    sim.change_pod("p1", |p| p.metadata.deletion_timestamp = Some("2031-01-01T00:00:00Z".into()));
    sim.settle();
    // This update causes no write. The only sign of its reconcile is that the next trigger time is 00:00:03 instead of 00:00:02.
    sim.change_pod("p1", |p| set_ready_condition(p, true, "2031-01-01T00:00:02Z"));
    assert_eq!(sim.settle(), 0);
    sim.change_pod("p2", |p| set_ready_condition(p, false, "2031-01-01T00:00:03Z"));
    sim.settle();
    let expected = Some("2031-01-01T00:00:03Z".to_owned());
    assert_eq!(trigger_times(&sim, "web"), [expected.clone(), expected]);
}

#[test]
fn a_selector_that_returns_gets_the_trigger_time_of_its_new_pod() {
    let mut sim = sim_with_two_pods();
    sim.change_service("web", |web| web.spec.selector = Pairs::default());
    sim.settle();
    let mut other = pod("other", "other", "10.1.0.3");
    set_ready_condition(&mut other, true, "2031-01-01T00:00:05Z");
    sim.pod(other);
    sim.service(service("web", "other"));
    sim.settle();
    let expected = Some("2031-01-01T00:00:05Z".to_owned());
    assert_eq!(trigger_times(&sim, "web"), [expected.clone(), expected]);
}

#[test]
fn work_is_flagged_as_first_endpoint_only_if_the_service_had_no_ready_endpoint() {
    let mut sim = sim_with_two_pods();
    for name in ["p1", "p2"] {
        sim.set_ready(name, false);
    }
    sim.settle();
    for (name, is_first) in [("p1", true), ("p2", false)] {
        sim.set_ready(name, true);
        // The EndpointSlice controller and the Endpoints controller each have one queued item.
        assert_eq!(sim.first_endpoint_flags(), [is_first; 2]);
        sim.settle();
    }
}

#[test]
fn an_empty_namespace_is_dropped() {
    let mut sim = Sim::new(100);
    sim.pod(pod("p", "web", "10.0.0.1"));
    assert_eq!(sim.context.state.lock().index.namespaces.len(), 1);
    sim.remove_pod("p");
    assert!(sim.context.state.lock().index.namespaces.is_empty());
}
