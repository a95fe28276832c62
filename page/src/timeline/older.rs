//! Derives the transitions of endpoints from a line that release 0.5.0 logged, which has no field `transitions`.
//!
//! In such a line, the field `left` does not show whether an endpoint was removed from its slice, but `decision` has the number of
//! removals. The strings in this file match the output of that release, so they must not change.

use service_controllers_runtime::report::format::Entry;

use super::model::State;
use super::report::{SliceReport, Transition};

pub(super) fn transitions(report: &SliceReport) -> Vec<Transition<'_>> {
    let is_added = !report.decision.contains("now ready") && !report.decision.contains("serving while");
    let joined = report.joined.iter().map(|entry| {
        let to = if why(entry) == "serving while terminating" { State::Terminating } else { State::Ready };
        Transition { entry, from: (!is_added).then_some(State::Unknown), to: Some(to) }
    });

    // An endpoint can also be added while its pod terminates.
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
        let was_ready = reasons_match_removals && to.is_some() && why(entry) != "no longer serving";
        Transition { entry, from: Some(if was_ready { State::Ready } else { State::Unknown }), to }
    });
    joined.chain(unready).chain(left).collect()
}

/// Whether an unready endpoint may have begun to terminate. Release 0.5.0 counts such an endpoint as modified, and does not name it.
pub(super) fn hides_termination(report: &SliceReport) -> bool {
    report.decision.contains(" modified")
}

fn why(entry: &Entry) -> &str {
    entry.why.as_deref().unwrap_or_default()
}

/// The state of an endpoint that is listed in `left` but stayed in its slice, or `None` if the entry's reason means that the endpoint was
/// removed.
fn state_if_kept(entry: &Entry) -> Option<State> {
    match why(entry).split(':').next()? {
        "not ready" | "its Node is not ready" => Some(State::NotReady),
        "terminating" | "no longer serving" => Some(State::Terminating),
        _ => None,
    }
}
