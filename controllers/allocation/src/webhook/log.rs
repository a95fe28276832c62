//! The log line of a decision.

use service_allocators::pools::Value;

use super::decide::{Decision, Reason};
use super::review::{Change, Stage, Verdict};

/// Logs a decision that chose values, warned of a rule or rejected the request. The others are logged at debug level.
pub(super) fn decision(stage: Stage, change: &Change, decision: &Decision) {
    let namespace = change.key.namespace();
    let service = change.key.name();
    if decision.reasons.is_empty() {
        tracing::debug!(webhook = ?stage, namespace, service, "admitted a Service");
        return;
    }
    let list = |field: fn(&Reason) -> Option<String>| {
        let mut all: Vec<String> = decision.reasons.iter().filter_map(field).collect();
        all.dedup();
        (!all.is_empty()).then(|| all.join(", "))
    };
    let (message, explanation) = match &decision.verdict {
        Verdict::Set(_) => ("chose values for a Service", decision.warnings.first()),
        Verdict::LeaveAlone => ("admitted a Service with a warning", decision.warnings.first()),
        Verdict::Refuse(why) => ("rejected a Service", Some(why)),
        Verdict::Superseded => ("asked for a retry of an update that another write overtook", None),
        Verdict::Exists(_) => ("rejected a Service", None),
    };
    tracing::info!(
        webhook = ?stage,
        namespace,
        service,
        servicepool = list(|reason| reason.pool.clone()),
        objects = list(|reason| reason.value.map(object_of)),
        rule = list(|reason| Some(reason.rule.to_owned())),
        decision = explanation,
        withdrawn = (!change.withdrawn.values.is_empty()).then_some(change.withdrawn.values.len()),
        dry_run = change.dry_run.then_some(true),
        "{message}"
    );
}

/// Names a value as the ledger's log lines do, so that `logs --object` finds both.
fn object_of(value: Value) -> String {
    match value {
        Value::Address(address) => format!("ipaddresses/{address}"),
        Value::Port(port) => format!("nodeports/{port}"),
    }
}
