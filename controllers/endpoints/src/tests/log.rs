//! Tests the log lines after failed writes, and while a Service has no ready endpoint.

use service_controllers_runtime::controller::{Controller, Key};
use service_controllers_runtime::reconcile::Attempt;
use service_controllers_runtime::report::metrics::Metrics;
use service_controllers_runtime::report::reconcile::Listeners;
use service_controllers_runtime::report::trigger::Trigger;

use super::objects::sim_with_two_pods;
use super::server::{WriteOutcome, pod};
use crate::slices::unlogged_changes;

fn key() -> Key {
    Key::new(Controller::Slices, &"default".into(), &"web".into())
}

#[test]
fn unlogged_changes_reports_a_failed_write_once_if_it_was_stored() {
    for (outcome, expected) in [
        (WriteOutcome::ResponseLost, Some("p1 (ready -> not ready) at 10.1.0.1")),
        (WriteOutcome::Timeout, None),
    ] {
        let mut sim = sim_with_two_pods();
        sim.set_ready("p1", false);
        sim.write_outcomes.push(outcome);
        sim.reconcile(&key());
        let attempt = Attempt::new(key(), Trigger::default(), &Metrics::default(), &Listeners::default());
        let state = &mut *sim.context.state.lock();
        let slices = state.slices(&key());
        let found = unlogged_changes(&attempt, state, &slices);
        assert_eq!(found.and_then(|found| found.transitions.into_iter().next()).as_deref(), expected);
        assert!(unlogged_changes(&attempt, state, &slices).is_none());
    }
}

#[test]
fn waiting_pods_reports_each_reason_once_per_outage() {
    let mut sim = sim_with_two_pods();
    for name in ["p3", "p4"] {
        let mut pending = pod(name, "web", "");
        pending.status.conditions.clear();
        sim.pod(pending);
    }
    for (is_ready, expected) in [(true, None), (false, Some("p3 (no address) on n1")), (true, None)].repeat(2)
    {
        let logged = ["not ready".to_owned()];
        sim.set_ready("p1", is_ready);
        sim.set_ready("p2", is_ready);
        sim.settle();
        let state = &mut *sim.context.state.lock();
        let slices = state.slices(&key());
        assert_eq!(state.waiting_pods(&key(), &slices, &logged).as_deref(), expected);
        assert_eq!(state.waiting_pods(&key(), &slices, &[]), None);
    }
}
