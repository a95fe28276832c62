//! Plans one ReplicaSet's reconcile: the pods to create, the pods to delete, and its status. The module does no I/O.

use std::cmp::Reverse;
use std::collections::HashMap;

use serde_json::{Value, json};
use service_api::keys;

use crate::registry::fields::number;
use crate::registry::object::meta;

/// The actions for a ReplicaSet.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plan {
    /// The number of pods to create.
    pub(crate) create: usize,
    /// Names of pods to delete.
    pub(crate) delete: Vec<String>,
    /// The status to report.
    pub(crate) status: Value,
}

/// Compares a ReplicaSet with the pods that it owns. `sibling_pods` has the pods of the other ReplicaSets in its Deployment. A
/// scale-down prefers to delete pods from crowded nodes, and the sibling pods count toward how crowded a node is.
pub(crate) fn plan(set: &Value, pods: &[Value], sibling_pods: &[Value]) -> Plan {
    let active_pods: Vec<&Value> = pods.iter().filter(|pod| is_active(pod)).collect();
    let deleting = !meta(set, "deletionTimestamp").is_empty();
    let desired_replicas = desired_replicas(set);
    let create = if deleting { 0 } else { desired_replicas.saturating_sub(active_pods.len()) };
    let excess = if deleting { 0 } else { active_pods.len().saturating_sub(desired_replicas) };
    let delete = if excess == 0 { Vec::new() } else { pods_to_delete(&active_pods, sibling_pods, excess) };
    Plan { create, delete, status: status(set, &active_pods) }
}

/// Returns whether the ReplicaSet has more active pods than desired.
pub(crate) fn is_too_large(set: &Value, pods: &[Value]) -> bool {
    pods.iter().filter(|pod| is_active(pod)).count() > desired_replicas(set)
}

fn desired_replicas(set: &Value) -> usize {
    usize::try_from(number(set, "/spec/replicas")).unwrap_or_default()
}

/// Returns the names of the `count` pods to delete first. As in upstream's ReplicaSet controller, the pods are sorted by these criteria:
///
/// 1. Unbound pods come first, then pods that are not running, then pods that are not ready.
/// 2. A lower deletion cost comes first.
/// 3. A pod on a more crowded node comes first.
/// 4. A pod that became ready more recently comes first.
/// 5. A pod with more restarts comes first.
/// 6. A newer pod comes first.
fn pods_to_delete(active_pods: &[&Value], sibling_pods: &[Value], count: usize) -> Vec<String> {
    let mut pods_per_node: HashMap<&str, usize> = HashMap::new();
    for pod in active_pods.iter().copied().chain(sibling_pods.iter().filter(|pod| is_active(pod))) {
        *pods_per_node.entry(node(pod)).or_default() += 1;
    }
    let phase = |pod: &Value| match pod.pointer("/status/phase").and_then(Value::as_str) {
        Some("Running") => 2,
        Some("Unknown") => 1,
        _ => 0,
    };
    let mut sorted: Vec<&Value> = active_pods.to_vec();
    sorted.sort_by_cached_key(|pod| {
        let usefulness = (!node(pod).is_empty(), phase(pod), is_ready(pod), deletion_cost(pod));
        let crowded = Reverse(pods_per_node.get(node(pod)).copied().unwrap_or_default());
        let readiness_order = Reverse((ready_since(pod).to_owned(), restarts(pod)));
        let creation_order =
            Reverse((meta(pod, "creationTimestamp").to_owned(), meta(pod, "name").to_owned()));
        (usefulness, crowded, readiness_order, creation_order)
    });
    sorted.iter().take(count).map(|pod| meta(pod, "name").to_owned()).collect()
}

/// Returns the value of `controller.kubernetes.io/pod-deletion-cost`, or 0 if it is not set.
fn deletion_cost(pod: &Value) -> i64 {
    let annotations = pod.pointer("/metadata/annotations");
    let text = annotations.and_then(|map| map.get(keys::POD_DELETION_COST));
    text.and_then(Value::as_str).and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// Returns the highest restart count among the pod's containers.
pub(super) fn restarts(pod: &Value) -> i64 {
    let statuses = pod.pointer("/status/containerStatuses").and_then(Value::as_array);
    statuses.into_iter().flatten().map(|status| number(status, "/restartCount")).max().unwrap_or_default()
}

fn status(set: &Value, active_pods: &[&Value]) -> Value {
    let ready = active_pods.iter().filter(|pod| is_ready(pod)).count();
    let template = set.pointer("/spec/template/metadata/labels").and_then(Value::as_object);
    let labelled = |pod: &&&Value| {
        let labels = pod.pointer("/metadata/labels");
        template
            .into_iter()
            .flatten()
            .all(|(key, value)| labels.and_then(|labels| labels.get(key)) == Some(value))
    };
    let mut out =
        json!({"replicas": active_pods.len(), "observedGeneration": set.pointer("/metadata/generation")});
    for (field, count) in [
        ("fullyLabeledReplicas", active_pods.iter().filter(labelled).count()),
        ("readyReplicas", ready),
        ("availableReplicas", ready),
    ] {
        if count > 0 {
            out[field] = json!(count);
        }
    }
    out
}

/// Returns the condition that says why a ReplicaSet cannot create its pods.
pub(super) fn failure(set: &Value) -> Option<&Value> {
    set["status"]["conditions"].as_array()?.iter().find(|condition| condition["type"] == "ReplicaFailure")
}

/// Returns a new pod from a ReplicaSet's template.
pub(crate) fn pod(set: &Value) -> Value {
    let mut metadata = json!({});
    for field in ["labels", "annotations"] {
        if let Some(map) =
            set.pointer(&format!("/spec/template/metadata/{field}")).filter(|map| !map.is_null())
        {
            metadata[field] = map.clone();
        }
    }
    metadata["generateName"] = json!(format!("{}-", meta(set, "name")));
    metadata["ownerReferences"] = json!([owner(set, "ReplicaSet")]);
    json!({"metadata": metadata, "spec": set.pointer("/spec/template/spec")})
}

/// A controlling owner reference to a workload.
pub(super) fn owner(object: &Value, kind: &str) -> Value {
    json!({
        "apiVersion": if kind == "Job" { "batch/v1" } else { "apps/v1" },
        "kind": kind, "name": meta(object, "name"), "uid": meta(object, "uid"),
        "controller": true, "blockOwnerDeletion": true,
    })
}

/// Returns whether the pod is active: it has not terminated and is not being deleted.
pub(super) fn is_active(pod: &Value) -> bool {
    let phase = pod.pointer("/status/phase").and_then(Value::as_str);
    meta(pod, "deletionTimestamp").is_empty() && !matches!(phase, Some("Succeeded" | "Failed"))
}

fn ready_condition(pod: &Value) -> Option<&Value> {
    let conditions = pod.pointer("/status/conditions").and_then(Value::as_array)?;
    conditions.iter().find(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

pub(crate) fn is_ready(pod: &Value) -> bool {
    ready_condition(pod).is_some()
}

/// Returns the time at which the pod became ready, or an empty string if it is not ready.
fn ready_since(pod: &Value) -> &str {
    ready_condition(pod).and_then(|condition| condition["lastTransitionTime"].as_str()).unwrap_or_default()
}

pub(super) fn node(pod: &Value) -> &str {
    pod.pointer("/spec/nodeName").and_then(Value::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::super::claims::controller;
    use super::*;

    fn set(replicas: i64) -> Value {
        json!({
            "metadata": {"name": "web-abc", "uid": "rs", "generation": 3},
            "spec": {"replicas": replicas, "template": {"metadata": {"labels": {"a": "1"}}, "spec": {"containers": []}}}
        })
    }

    /// Returns a running pod. A pod with a longer name gets a later creation time.
    fn pod_of(name: &str, ready: bool, node: &str) -> Value {
        json!({
            "metadata": {"name": name, "labels": {"a": "1"}, "creationTimestamp": format!("2026-01-01T00:00:0{}Z", name.len())},
            "spec": {"nodeName": node},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]}
        })
    }

    #[rstest]
    #[case(3, 2, &[])]
    #[case(1, 0, &[])]
    #[case(0, 0, &["bb"])]
    fn pods_are_created_or_deleted_to_match_the_replicas(
        #[case] replicas: i64,
        #[case] create: usize,
        #[case] delete: &[&str],
    ) {
        let plan = plan(&set(replicas), &[pod_of("bb", true, "n1")], &[]);
        assert_eq!(
            (plan.create, plan.delete),
            (create, delete.iter().map(|name| (*name).to_owned()).collect())
        );
    }

    #[test]
    fn unbound_and_unready_pods_are_deleted_first() {
        let pods = [
            pod_of("a", true, "n1"),
            pod_of("bb", true, "n1"),
            pod_of("ccc", false, "n1"),
            pod_of("dddd", false, ""),
        ];
        assert_eq!(plan(&set(1), &pods, &[]).delete, ["dddd", "ccc", "bb"]);
        assert_eq!(
            plan(&set(4), &pods, &[]).status,
            json!({"replicas": 4, "fullyLabeledReplicas": 4, "readyReplicas": 2, "availableReplicas": 2, "observedGeneration": 3})
        );
    }

    /// Returns a pod that was created and became ready at this second.
    fn ready_at(name: &str, node: &str, second: i64) -> Value {
        let mut pod = pod_of(name, true, node);
        let time = json!(format!("2026-01-01T00:00:0{second}Z"));
        pod["metadata"]["creationTimestamp"] = time.clone();
        pod["status"]["conditions"][0]["lastTransitionTime"] = time;
        pod
    }

    #[test]
    fn ready_pods_are_deleted_in_upstreams_order() {
        let mut cheap = ready_at("cheap", "n1", 1);
        cheap["metadata"]["annotations"] = json!({"controller.kubernetes.io/pod-deletion-cost": "-5"});
        let mut restarted = ready_at("restarted", "n2", 3);
        restarted["status"]["containerStatuses"] = json!([{"restartCount": 2}]);
        let mut pending = ready_at("pending", "n2", 1);
        pending["status"]["phase"] = json!("Pending");
        let pods = [
            ready_at("old", "n2", 1),
            ready_at("new", "n2", 4),
            restarted,
            ready_at("never-restarted", "n2", 3),
            ready_at("crowded", "n3", 1),
            cheap,
            pending,
        ];
        // Most other pods of the Deployment are on n3.
        let sibling_pods =
            [1, 2, 3, 4, 5, 6].map(|at| ready_at("sibling", if at == 4 { "n1" } else { "n3" }, at));
        assert_eq!(
            plan(&set(0), &pods, &sibling_pods).delete,
            ["pending", "cheap", "crowded", "new", "restarted", "never-restarted", "old"]
        );
    }

    #[test]
    fn failed_and_terminating_pods_are_replaced() {
        let mut ended = pod_of("a", false, "n1");
        ended["status"]["phase"] = json!("Failed");
        let mut terminating = pod_of("b", true, "n1");
        terminating["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        assert_eq!(plan(&set(1), &[ended, terminating], &[]).create, 1);
    }

    #[test]
    fn a_new_pod_is_owned_by_its_replica_set() {
        let pod = pod(&set(1));
        assert_eq!(pod["metadata"]["generateName"], json!("web-abc-"));
        assert_eq!(controller(&pod), Some("rs"));
    }
}
