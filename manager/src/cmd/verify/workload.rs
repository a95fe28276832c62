//! Decides whether a workload is healthy, from the workload's status and its pods. This module does no I/O.

use std::collections::BTreeSet;

use serde_json::Value as Json;

use super::api::{is_ready, items, name_of, text};
use super::outcome::comma_separated;

/// Limits the message for a DaemonSet that fails on every node of a large cluster.
const MAX_NAMED_PODS: usize = 5;

/// Describes a workload, as an error if it is unhealthy. A pod on a node that is not ready is not the workload's fault.
pub(super) fn assess(workload: &Json, pods: &[Json], ready_nodes: &BTreeSet<&str>) -> Result<String, String> {
    let count = |field: &str| workload["status"][field].as_u64().unwrap_or(0);
    let replicas = workload["spec"]["replicas"].as_u64();
    let is_daemon_set = replicas.is_none();
    let (ready, desired) = match replicas {
        Some(replicas) => (count("readyReplicas"), replicas),
        None => (count("numberReady"), count("desiredNumberScheduled")),
    };
    let namespace = text(&workload["metadata"]["namespace"]);
    let summary = format!("{namespace}/{}: {ready} of {desired} pods ready", name_of(workload));

    let unready: Vec<String> = pods
        .iter()
        .filter(|pod| should_run(pod, is_daemon_set) && !is_ready(pod) && ready_nodes.contains(node_of(pod)))
        .take(MAX_NAMED_PODS)
        .map(describe)
        .collect();
    let nodes_without_pod = count("desiredNumberScheduled").saturating_sub(count("currentNumberScheduled"));
    let old = count("replicas").saturating_sub(count("updatedReplicas"));
    let rolls_out = workload["spec"]["updateStrategy"]["type"] != "OnDelete";
    if !unready.is_empty() {
        Err(format!("{summary}, and unready: {}", comma_separated(unready)))
    } else if ready == 0 {
        Err(summary)
    } else if nodes_without_pod > 0 {
        Err(format!("{summary}, and {nodes_without_pod} not created"))
    } else if rolls_out && ready <= old {
        // If the new pods of a rollout cannot be created or scheduled, the old ones stay ready and would pass every step.
        Err(format!("{summary}, and {old} of an older revision"))
    } else if rolls_out && is_daemon_set && count("updatedNumberScheduled") == 0 {
        // For a DaemonSet, one updated pod is enough, because a node that is switched off keeps its old pod.
        Err(format!("{summary}, and none of the latest revision"))
    } else {
        Ok(summary)
    }
}

/// Whether a pod is expected to be running.
///
/// A Deployment's evicted pod can stay long after its replacement has started, so it is ignored. A DaemonSet's failed pod counts, because
/// it stays only while the controller backs off from a node on which the pods keep failing.
fn should_run(pod: &Json, is_daemon_set: bool) -> bool {
    let has_ended = matches!(text(&pod["status"]["phase"]), "Failed" | "Succeeded");
    pod["metadata"]["deletionTimestamp"].is_null() && (is_daemon_set || !has_ended)
}

/// Until a DaemonSet's pod is scheduled, only its affinity names its node.
fn node_of(pod: &Json) -> &str {
    let required = &pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let target = text(&required["nodeSelectorTerms"][0]["matchFields"][0]["values"][0]);
    pod["spec"]["nodeName"].as_str().unwrap_or(target)
}

fn describe(pod: &Json) -> String {
    let status = &pod["status"];
    let containers = items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]));
    let reason = containers
        .filter(|container| container["ready"] != true)
        .flat_map(|container| [&container["state"]["waiting"], &container["state"]["terminated"]])
        .find_map(|state| state["reason"].as_str());
    format!("{} on node {} ({})", name_of(pod), node_of(pod), reason.unwrap_or(text(&status["phase"])))
}
