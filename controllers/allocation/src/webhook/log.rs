//! The log lines of a decision.

use service_allocators::pools::object_name;
use service_api::log_messages::SERVICE_REJECTED;

use super::decide::{ChosenValue, Decision, Reason};
use super::review::{Change, Stage, Verdict};

/// Logs a decision. The level is info if it chose or admitted values, warned of a broken rule or rejected the request, and debug otherwise.
pub(super) fn decision(stage: Stage, change: &Change, decision: &Decision) {
    if !decision.descriptions.is_empty() {
        chosen_values(stage, change, decision);
    } else if !decision.reasons.is_empty() {
        outcome(stage, change, decision);
    } else {
        let namespace = change.key.namespace();
        tracing::debug!(webhook = ?stage, namespace, service = change.logged_key().name(), "admitted a Service");
    }
}

/// Logs one line for each value, in the same words as the allocation controller and the lab.
fn chosen_values(stage: Stage, change: &Change, decision: &Decision) {
    for ChosenValue { description, pool } in &decision.descriptions {
        tracing::info!(
            webhook = ?stage,
            namespace = change.key.namespace(),
            service = change.logged_key().name(),
            servicepool = pool.as_deref(),
            objects = object_name(description.subject.value),
            rule = description.reason.rule(),
            decision = decision.warnings.first(),
            withdrawn = withdrawn(change),
            dry_run = change.dry_run.then_some(true),
            "{description}"
        );
    }
}

/// Logs one line for the whole request.
fn outcome(stage: Stage, change: &Change, decision: &Decision) {
    let list = |field: fn(&Reason) -> Option<String>| {
        let mut all: Vec<String> = decision.reasons.iter().filter_map(field).collect();
        all.dedup();
        (!all.is_empty()).then(|| all.join(", "))
    };
    let (message, explanation) = match &decision.verdict {
        Verdict::Patch(_) => ("chose values for a request that will not be stored", None),
        Verdict::Admit => ("admitted a Service with a warning", decision.warnings.first()),
        Verdict::Reject(explanation) => (SERVICE_REJECTED, Some(explanation)),
        Verdict::Superseded => ("asked for a retry of an update that another write overtook", None),
        Verdict::AlreadyExists(_) => (SERVICE_REJECTED, None),
    };
    tracing::info!(
        webhook = ?stage,
        namespace = change.key.namespace(),
        service = change.logged_key().name(),
        servicepool = list(|reason| reason.pool.clone()),
        objects = list(|reason| reason.value.map(object_name)),
        rule = list(|reason| Some(reason.rule.to_owned())),
        decision = explanation,
        withdrawn = withdrawn(change),
        dry_run = change.dry_run.then_some(true),
        "{message}"
    );
}

/// When the webhook is reinvoked, it first removes the values that it chose earlier. Returns their number, or `None` if it is zero.
fn withdrawn(change: &Change) -> Option<usize> {
    Some(change.withdrawn.values.len()).filter(|count| *count > 0)
}
