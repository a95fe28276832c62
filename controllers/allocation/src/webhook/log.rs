//! The log lines of a decision.

use service_allocators::pools::object_name;

use super::decide::{ChosenValue, Decision, Reason};
use super::review::{Change, Stage, Verdict};

/// Logs a decision that chose values, warned of a rule or rejected the request. Other decisions are logged at debug level.
pub(super) fn decision(stage: Stage, change: &Change, decision: &Decision) {
    if !decision.descriptions.is_empty() {
        chosen_values(stage, change, decision);
    } else if !decision.reasons.is_empty() {
        outcome(stage, change, decision);
    } else {
        let (namespace, service) = (change.key.namespace(), change.key.name());
        tracing::debug!(webhook = ?stage, namespace, service, "admitted a Service");
    }
}

/// Logs one line for each value, in the same words as the allocation controller and the lab (our embedded API server).
fn chosen_values(stage: Stage, change: &Change, decision: &Decision) {
    for ChosenValue { description, pool } in &decision.descriptions {
        tracing::info!(
            webhook = ?stage,
            namespace = change.key.namespace(),
            service = change.key.name(),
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
        Verdict::Set(_) => ("chose values for a request that will not be stored", None),
        Verdict::LeaveAlone => ("admitted a Service with a warning", decision.warnings.first()),
        Verdict::Refuse(why) => ("rejected a Service", Some(why)),
        Verdict::Superseded => ("asked for a retry of an update that another write overtook", None),
        Verdict::Exists(_) => ("rejected a Service", None),
    };
    tracing::info!(
        webhook = ?stage,
        namespace = change.key.namespace(),
        service = change.key.name(),
        servicepool = list(|reason| reason.pool.clone()),
        objects = list(|reason| reason.value.map(object_name)),
        rule = list(|reason| Some(reason.rule.to_owned())),
        decision = explanation,
        withdrawn = withdrawn(change),
        dry_run = change.dry_run.then_some(true),
        "{message}"
    );
}

/// The number of values from an earlier invocation that the response takes back, if there are any.
fn withdrawn(change: &Change) -> Option<usize> {
    Some(change.withdrawn.values.len()).filter(|count| *count > 0)
}
