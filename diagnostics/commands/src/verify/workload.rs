//! Decides whether a workload is healthy, from the workload's status and its pods. This module does no I/O.

use std::collections::BTreeSet;

use serde_json::Value as Json;

use super::api::{is_ready, items, name_of, text};
use super::outcome::comma_separated;
use crate::components::{CONTROLLERS, STATIC_POD_NAMESPACE};

/// A message names at most this many pods. This keeps it short if a DaemonSet fails on every node of a large cluster.
const MAX_NAMED_PODS: usize = 5;

/// Returns a summary of a workload: `Ok` if the workload is healthy, and `Err` otherwise. An unready pod is ignored if its node is not
/// ready, because that is not the workload's fault.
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

    check_pods(&summary, pods.iter().filter(|pod| should_run(pod, is_daemon_set)), ready_nodes)?;
    let nodes_without_pod = count("desiredNumberScheduled").saturating_sub(count("currentNumberScheduled"));
    let outdated_pods = count("replicas").saturating_sub(count("updatedReplicas"));
    let updates_automatically = workload["spec"]["updateStrategy"]["type"] != "OnDelete";
    if ready == 0 {
        Err(summary)
    } else if nodes_without_pod > 0 {
        Err(format!("{summary}, and {nodes_without_pod} not created"))
    } else if updates_automatically && ready <= outdated_pods {
        // If the new pods of a rollout cannot be created or scheduled, the old ones stay ready and would pass every step.
        Err(format!("{summary}, and {outdated_pods} of an older revision"))
    } else if updates_automatically && is_daemon_set && count("updatedNumberScheduled") == 0 {
        // For a DaemonSet, one updated pod is enough, because a node that is switched off keeps its old pod.
        Err(format!("{summary}, and none of the latest revision"))
    } else {
        Ok(summary)
    }
}

/// Like [`assess`], for the controllers' static pods.
pub(super) fn assess_static_pods(pods: &[Json], ready_nodes: &BTreeSet<&str>) -> Result<String, String> {
    let ready = pods.iter().filter(|pod| is_ready(pod)).count();
    let summary =
        format!("{STATIC_POD_NAMESPACE}/{}: {ready} of {} static pods ready", CONTROLLERS.name, pods.len());
    check_pods(&summary, pods.iter(), ready_nodes)?;
    if ready == 0 { Err(summary) } else { Ok(summary) }
}

/// Fails if one of the pods is unready on a ready node.
fn check_pods<'a>(
    summary: &str,
    pods: impl Iterator<Item = &'a Json>,
    ready_nodes: &BTreeSet<&str>,
) -> Result<(), String> {
    let unready: Vec<String> = pods
        .filter(|pod| !is_ready(pod) && ready_nodes.contains(node_of(pod)))
        .take(MAX_NAMED_PODS)
        .map(describe)
        .collect();
    if unready.is_empty() {
        Ok(())
    } else {
        Err(format!("{summary}, and these pods are unready: {}", comma_separated(unready)))
    }
}

/// Whether a pod is expected to be running.
///
/// A Deployment's evicted pod can stay long after its replacement has started, so it is ignored. A DaemonSet's failed pod does count. The
/// DaemonSet controller replaces such a pod at once, unless pods keep failing on that node.
fn should_run(pod: &Json, is_daemon_set: bool) -> bool {
    let has_ended = matches!(text(&pod["status"]["phase"]), "Failed" | "Succeeded");
    pod["metadata"]["deletionTimestamp"].is_null() && (is_daemon_set || !has_ended)
}

/// Returns the name of a pod's node. If a DaemonSet's pod is not scheduled yet, the name comes from the pod's node affinity.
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
