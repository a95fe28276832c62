//! Decides which pods to create and delete for StatefulSets, DaemonSets and Jobs. These workloads own their pods directly, whereas a
//! Deployment owns its pods through ReplicaSets. The module does no I/O.

pub(super) mod daemon_set;
pub(super) mod job;
pub(super) mod stateful_set;
#[cfg(test)]
mod tests;

use serde_json::{Value, json};

use super::{replicas, template};
use crate::registry::object::meta;

/// The label that identifies the template from which a pod was created.
const REVISION_LABEL: &str = "controller-revision-hash";
/// The maximum number of pods that one reconcile creates. The watch events of those pods trigger the next reconcile.
const MAX_CREATES_PER_RECONCILE: usize = 500;

/// The pods to create and delete in one reconcile, and the workload's new status.
#[derive(Debug, Default)]
pub(super) struct Plan<'a> {
    /// PersistentVolumeClaims that the new pods need. They may exist already.
    pub(super) claims: Vec<Value>,
    pub(super) create: Vec<Value>,
    pub(super) delete: Vec<&'a Value>,
    pub(super) status: Value,
}

/// A pod from the owner's template.
fn new_pod(owner: &Value, kind: &str) -> Value {
    let mut pod = replicas::pod(owner);
    pod["metadata"]["ownerReferences"] = json!([replicas::owner(owner, kind)]);
    pod
}

fn revision(owner: &Value) -> String {
    template::hash(&owner["spec"]["template"], 0)
}

fn has_revision(pod: &Value, revision: &str) -> bool {
    pod["metadata"]["labels"][REVISION_LABEL] == revision
}

fn is_available(pod: &Value) -> bool {
    replicas::is_active(pod) && replicas::is_ready(pod)
}

fn is_terminating(pod: &Value) -> bool {
    !meta(pod, "deletionTimestamp").is_empty()
}

/// Reads a count from a JSON value. Returns 0 if the value is missing or negative.
fn count(value: &Value) -> usize {
    value.as_u64().and_then(|count| usize::try_from(count).ok()).unwrap_or_default()
}

fn elements(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
