//! A trivial scheduler. It chooses the node for an unbound pod, or explains why no node is suitable. The module does no I/O.
//!
//! Pods are assigned round-robin to the suitable nodes. A node is suitable if all of these conditions hold:
//!
//! - The node is ready, schedulable and below its pod capacity.
//! - The node matches the pod's node selector and required node affinity.
//! - The pod tolerates the node's taints.
//!
//! Resource requests, scheduling preferences and pod affinities are ignored.

use std::collections::BTreeMap;

use serde_json::Value;

use super::taints::{self, Readiness};

/// A node that exists, as the scheduler sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    /// The index of the simulated node. The round-robin order uses this index, so that the order stays the same when Nodes are added or
    /// deleted.
    pub(crate) node_index: usize,
    /// The Node object.
    pub(crate) node: &'a Value,
    /// The number of non-terminated pods on the node.
    pub(crate) pods: usize,
}

/// The reason why a pod stays unbound, as in upstream's `FailedScheduling` Event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unschedulable(pub String);

/// Returns the index of the first suitable node after `last`, in round-robin order. The candidates must be sorted by index.
///
/// # Errors
/// If no node is suitable, returns the number of nodes and the reasons why they were rejected.
pub(super) fn choose(
    pod: &Value,
    candidates: &[Candidate<'_>],
    last: Option<usize>,
) -> Result<usize, Unschedulable> {
    let mut reasons: BTreeMap<String, usize> = BTreeMap::new();
    let split = candidates.partition_point(|candidate| last.is_some_and(|last| candidate.node_index <= last));
    let (before, after) = candidates.split_at(split);
    for candidate in after.iter().chain(before) {
        match filter_reason(pod, candidate) {
            None => return Ok(candidate.node_index),
            Some(reason) => *reasons.entry(reason).or_default() += 1,
        }
    }
    if candidates.is_empty() {
        return Err(Unschedulable("no nodes available to schedule pods".to_owned()));
    }
    let mut listed: Vec<String> = reasons.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    listed.sort();
    Err(Unschedulable(format!("0/{} nodes are available: {}.", candidates.len(), listed.join(", "))))
}

/// Returns whether the pod is waiting for this scheduler.
pub(super) fn needs_scheduling(pod: &Value) -> bool {
    let text = |pointer: &str| pod.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let gated =
        pod.pointer("/spec/schedulingGates").and_then(Value::as_array).is_some_and(|gates| !gates.is_empty());
    text("/spec/nodeName").is_empty()
        && matches!(text("/spec/schedulerName"), "" | "default-scheduler")
        && text("/metadata/deletionTimestamp").is_empty()
        && !gated
}

/// Returns upstream's message that says why the pod cannot run on the node, or `None` if the pod can run there.
fn filter_reason(pod: &Value, candidate: &Candidate<'_>) -> Option<String> {
    let node = candidate.node;
    if let Some(taint) = taints::untolerated_taint(node, pod) {
        let text = |field: &str| taint[field].as_str().unwrap_or_default();
        if text("key") == taints::UNSCHEDULABLE {
            return Some("node(s) were unschedulable".to_owned());
        }
        return Some(format!("node(s) had untolerated taint {{{}: {}}}", text("key"), text("value")));
    }
    if matches!(taints::readiness(node), Readiness::Unreported) {
        return Some("node(s) were not ready".to_owned());
    }
    if !matches_node_selection(pod, node) {
        return Some("node(s) didn't match Pod's node affinity/selector".to_owned());
    }
    (candidate.pods >= pod_capacity(node)).then(|| "Too many pods".to_owned())
}

/// Whether the pod's node selector and required node affinity allow the node.
pub(crate) fn matches_node_selection(pod: &Value, node: &Value) -> bool {
    let mut selector = pod["spec"]["nodeSelector"].as_object().into_iter().flatten();
    selector.all(|(key, value)| node["metadata"]["labels"].get(key) == Some(value))
        && matches_affinity(pod, node)
}

/// Returns whether the node satisfies the pod's required node affinity. At least one term must match, with all of its requirements.
fn matches_affinity(pod: &Value, node: &Value) -> bool {
    let terms =
        "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";
    let Some(terms) = pod.pointer(terms).and_then(Value::as_array) else { return true };
    terms.iter().any(|term| {
        let list = |name: &str| term.get(name).and_then(Value::as_array).into_iter().flatten();
        let labels = list("matchExpressions").map(|requirement| {
            let label =
                requirement["key"].as_str().and_then(|key| node.pointer("/metadata/labels")?.get(key));
            matches_requirement(requirement, label.and_then(Value::as_str))
        });
        // `metadata.name` is the only field that `matchFields` supports.
        let fields = list("matchFields").map(|requirement| {
            matches_requirement(requirement, node.pointer("/metadata/name").and_then(Value::as_str))
        });
        let all: Vec<bool> = labels.chain(fields).collect();
        !all.is_empty() && all.into_iter().all(|satisfied| satisfied)
    })
}

/// Returns whether a value, or its absence, satisfies a node selector requirement.
fn matches_requirement(requirement: &Value, value: Option<&str>) -> bool {
    let values: Vec<&str> =
        requirement["values"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let numbers = || Some((value?.parse::<i64>().ok()?, values.first()?.parse::<i64>().ok()?));
    match requirement["operator"].as_str() {
        Some("In") => value.is_some_and(|value| values.contains(&value)),
        Some("NotIn") => value.is_none_or(|value| !values.contains(&value)),
        Some("Exists") => value.is_some(),
        Some("DoesNotExist") => value.is_none(),
        Some("Gt") => numbers().is_some_and(|(value, bound)| value > bound),
        Some("Lt") => numbers().is_some_and(|(value, bound)| value < bound),
        _ => false,
    }
}

/// Returns the node's capacity for pods: `status.allocatable.pods`.
fn pod_capacity(node: &Value) -> usize {
    let capacity = node.pointer("/status/allocatable/pods");
    let text = capacity.and_then(Value::as_str).and_then(|text| text.parse().ok());
    text.or_else(|| capacity.and_then(Value::as_u64))
        .and_then(|capacity| usize::try_from(capacity).ok())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    fn node(name: &str, zone: &str) -> Value {
        json!({
            "metadata": {"name": name, "labels": {"zone": zone}}, "spec": {},
            "status": {"allocatable": {"pods": "2"}, "conditions": [{"type": "Ready", "status": "True"}]}
        })
    }

    fn candidates_with_indexes<'a>(nodes: &'a [Value], numbers: &[usize]) -> Vec<Candidate<'a>> {
        nodes
            .iter()
            .zip(numbers)
            .map(|(node, node_index)| Candidate { node_index: *node_index, node, pods: 0 })
            .collect()
    }

    fn choose_repeatedly(
        pod: &Value,
        candidates: &[Candidate<'_>],
        mut last: Option<usize>,
        count: usize,
    ) -> Vec<usize> {
        (0..count)
            .map(|_| {
                let node_index = choose(pod, candidates, last).unwrap();
                last = Some(node_index);
                node_index
            })
            .collect()
    }

    #[test]
    fn pods_are_assigned_round_robin_to_existing_nodes() {
        let nodes = [node("n1", "a"), node("n2", "b"), node("n3", "a")];
        let pod = json!({"spec": {}});
        assert_eq!(
            choose_repeatedly(&pod, &candidates_with_indexes(&nodes, &[0, 1, 2]), None, 4),
            [0, 1, 2, 0]
        );
        // Both remaining nodes get a pod, regardless of which node is missing and which was chosen last.
        for (numbers, last) in [([1, 2], 0), ([1, 2], 2), ([0, 2], 1), ([0, 2], 2), ([0, 1], 2), ([0, 1], 0)]
        {
            let mut seen =
                choose_repeatedly(&pod, &candidates_with_indexes(&nodes[..2], &numbers), Some(last), 2);
            seen.sort_unstable();
            assert_eq!(seen, numbers, "last chosen node: {last}");
        }
    }

    #[test]
    fn selectors_cordons_taints_and_capacity_are_respected() {
        let mut nodes = [node("n1", "a"), node("n2", "b"), node("n3", "a")];
        let with_selector = json!({"spec": {"nodeSelector": {"zone": "b"}}});
        assert_eq!(choose(&with_selector, &candidates_with_indexes(&nodes, &[0, 1, 2]), Some(1)), Ok(1));
        nodes[1]["spec"]["unschedulable"] = json!(true);
        let rejected =
            choose(&with_selector, &candidates_with_indexes(&nodes, &[0, 1, 2]), None).unwrap_err();
        assert_eq!(
            rejected.0,
            "0/3 nodes are available: 1 node(s) were unschedulable, 2 node(s) didn't match Pod's node affinity/selector."
        );
        nodes[0]["spec"]["taints"] = json!([{"key": "k", "value": "v", "effect": "NoSchedule"}]);
        let mut candidates = candidates_with_indexes(&nodes, &[0, 1, 2]);
        candidates[2].pods = 2;
        assert_eq!(
            choose(&json!({}), &candidates, None).unwrap_err().0,
            "0/3 nodes are available: 1 Too many pods, 1 node(s) had untolerated taint {k: v}, 1 node(s) were unschedulable."
        );
        let tolerant = json!({"spec": {"tolerations": [{"key": "k", "operator": "Exists"}]}});
        assert_eq!(choose(&tolerant, &candidates, None), Ok(0));
        assert_eq!(choose(&tolerant, &[], None).unwrap_err().0, "no nodes available to schedule pods");
    }

    #[rstest]
    #[case(json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n2"]}]}]), &[1])]
    #[case(json!([{"matchExpressions": [{"key": "zone", "operator": "In", "values": ["a"]}],
        "matchFields": [{"key": "metadata.name", "operator": "NotIn", "values": ["n1"]}]}]), &[2])]
    #[case(json!([{"matchExpressions": [{"key": "zone", "operator": "NotIn", "values": ["a"]}]},
        {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}]), &[0, 1])]
    #[case(json!([{"matchExpressions": [{"key": "disk", "operator": "Exists"}]}]), &[])]
    #[case(json!([{"matchExpressions": [{"key": "disk", "operator": "DoesNotExist"}]}]), &[0, 1, 2])]
    #[case(json!([{"matchExpressions": [{"key": "zone", "operator": "Gt", "values": ["1"]}]}]), &[])]
    #[case(json!([{}]), &[])]
    fn a_required_node_affinity_is_respected(#[case] terms: Value, #[case] suitable_nodes: &[usize]) {
        let nodes = [node("n1", "a"), node("n2", "b"), node("n3", "a")];
        let pod = json!({"spec": {"affinity": {"nodeAffinity":
            {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}}});
        let candidates = candidates_with_indexes(&nodes, &[0, 1, 2]);
        let found: Vec<usize> = candidates
            .iter()
            .filter(|candidate| filter_reason(&pod, candidate).is_none())
            .map(|candidate| candidate.node_index)
            .collect();
        assert_eq!(found, suitable_nodes);
    }

    #[test]
    fn only_unbound_ungated_pods_of_the_default_scheduler_need_scheduling() {
        assert!(needs_scheduling(&json!({"spec": {"schedulerName": "default-scheduler"}})));
        assert!(!needs_scheduling(&json!({"spec": {"nodeName": "n1"}})));
        assert!(!needs_scheduling(&json!({"spec": {"schedulerName": "mine"}})));
        assert!(!needs_scheduling(&json!({"spec": {"schedulingGates": [{"name": "g"}]}})));
    }
}
