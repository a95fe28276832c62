//! Tests the log lines after failed writes.

use service_controller::controller::{ControllerId, Key};
use service_controller::reconcile::Attempt;
use service_controller::report::metrics::Metrics;
use service_controller::report::reconcile::Listeners;

use super::objects::sim_with_two_pods;
use super::server::WriteOutcome;

fn key() -> Key {
    Key::new(ControllerId::Slices, &"default".into(), &"web".into())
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
        let attempt = Attempt::new(key(), &Metrics::default(), &Listeners::default());
        let state = &mut *sim.context.state.lock();
        let slices = state.slices(&key());
        let found = state.log().unlogged_changes(&attempt, &slices);
        assert_eq!(found.and_then(|found| found.transitions.into_iter().next()).as_deref(), expected);
        assert!(state.log().unlogged_changes(&attempt, &slices).is_none());
    }
}
