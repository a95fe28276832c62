//! Derives the fields that earlier releases did not log from their sentences. Release 0.7.0 lacks `state`, release 0.6.0
//! also lacks `selected`, and release 0.5.0 also lacks `transitions`.
//!
//! In a line of 0.5.0, the field `left` lists the endpoints that stopped getting traffic. It does not show whether an endpoint was also removed
//! from its slice, but the field `decision` has the number of removals. The strings in this file match the output of those releases, so they
//! must not change.

use service_api::address::Family;
use service_controller::report::format::{
    EndpointState, Entry, Readiness, ServiceState, Verdict, parse_transition,
};

use super::model::State;
use super::report::{SliceReport, Transition, reason_of};

/// Derives the field `state` from the field `endpoints`.
pub(super) fn verdict(families: &[Readiness]) -> Option<Verdict> {
    Verdict::worst_of(families.iter().map(|count| {
        let state = match count.ready {
            _ if count.kept > 0 && count.total > 0 => ServiceState::Kept,
            0 => ServiceState::Down,
            ready if count.lacking == ready => ServiceState::PortMismatch,
            _ => ServiceState::Up,
        };
        let family = count.family.as_deref();
        ([Family::V4, Family::V6].into_iter().find(|known| family == Some(known.as_str())), state)
    }))
}

/// Whether a line of 0.6.0 shows that the Service has no pods, provided that no earlier line of the outage named a waiting pod.
pub(super) fn has_no_pods(report: &SliceReport) -> bool {
    report.state.is_none()
        && report.covers_all_slices
        && report.readiness.iter().flatten().all(|family| family.total == 0)
}

/// The changed endpoints of a line from any release, or none if the line does not name them all.
pub(super) fn transitions(report: &SliceReport) -> Vec<Transition<'_>> {
    if !report.is_complete() {
        return Vec::new();
    }
    if report.lacks_transitions() {
        return derive_transitions(report);
    }
    let state = |state| match state {
        EndpointState::Absent => None,
        EndpointState::Ready => Some(State::Ready),
        EndpointState::NotReady | EndpointState::NotServing => Some(State::NotReady),
        EndpointState::Terminating => Some(State::Terminating),
    };
    let transitions = report.transitions.iter().map(|entry| {
        let states = entry.why.as_deref().and_then(parse_transition);
        let (from, to) = states
            .map_or((Some(State::Unknown), Some(State::Unknown)), |(from, to)| (state(from), state(to)));
        Transition { entry, from, to }
    });
    transitions.collect()
}

fn derive_transitions(report: &SliceReport) -> Vec<Transition<'_>> {
    // The field `joined` lists the endpoints that began to get traffic. They are new unless `decision` reports a change of state.
    let is_added = !report.decision.contains("now ready") && !report.decision.contains("serving while");
    let joined = report.joined.iter().map(|entry| {
        let to =
            if reason_of(entry) == "serving while terminating" { State::Terminating } else { State::Ready };
        Transition { entry, from: (!is_added).then_some(State::Unknown), to: Some(to) }
    });

    // An endpoint that is added as unready is either starting or terminating, and only the trigger of the reconcile shows which.
    let is_starting = report.trigger.starts_with("pod ") && !report.trigger.contains(" terminating");
    let to = Some(if is_starting { State::NotReady } else { State::Unknown });
    let unready = report.unready.iter().map(|entry| Transition { entry, from: None, to });

    let removals = report.decision.split([',', ';']).find_map(|part| part.trim().strip_prefix('-'));
    let removals = removals.and_then(|text| text.split(' ').next()?.parse::<usize>().ok()).unwrap_or(0);
    let reasons_match_removals =
        report.left.iter().filter(|entry| state_if_kept(entry).is_none()).count() == removals;
    let left = report.left.iter().map(|entry| {
        let to = match (removals == report.left.len(), reasons_match_removals) {
            (true, _) => None,
            (false, true) => state_if_kept(entry),
            (false, false) => Some(State::Unknown),
        };
        let was_ready = reasons_match_removals && to.is_some() && reason_of(entry) != "no longer serving";
        Transition { entry, from: Some(if was_ready { State::Ready } else { State::Unknown }), to }
    });
    joined.chain(unready).chain(left).collect()
}

/// Whether an unready endpoint may have begun to terminate. Release 0.5.0 counts such an endpoint as modified, and does not name it.
pub(super) fn hides_termination(report: &SliceReport) -> bool {
    report.decision.contains(" modified")
}

/// Infers the new state of an endpoint in `left` from the logged reason. Returns `None` if the reason implies removal from the slice.
fn state_if_kept(entry: &Entry) -> Option<State> {
    match reason_of(entry).split(':').next()? {
        "not ready" | "its Node is not ready" => Some(State::NotReady),
        "terminating" | "no longer serving" => Some(State::Terminating),
        _ => None,
    }
}
