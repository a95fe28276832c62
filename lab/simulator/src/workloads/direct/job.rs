//! Decides which pods to create and delete for a Job, and computes its status. The simulated pods run to completion, so that Helm hooks and
//! `kubectl wait` finish.

use serde_json::{Value, json};

use super::{MAX_CREATES_PER_RECONCILE, Plan, count, new_pod};
use crate::workloads::replicas::{is_active, restarts};

/// The annotation that makes a simulated pod succeed after the given duration. If the pod also has the lab's `fail` annotation, the pod
/// fails instead.
const COMPLETE: &str = "lab.service-controller-manager.io/complete";

pub(in crate::workloads) fn plan<'a>(job: &Value, pods: &'a [Value], now: &str) -> Plan<'a> {
    let (spec, old_status) = (&job["spec"], &job["status"]);
    let active: Vec<&Value> = pods.iter().filter(|pod| is_active(pod)).collect();
    if matches!(old_status["conditions"][0]["type"].as_str(), Some("Complete" | "Failed")) {
        return Plan { delete: active, status: old_status.clone(), ..Plan::default() };
    }
    let [succeeded, failed] = ["Succeeded", "Failed"]
        .map(|phase| pods.iter().filter(|pod| pod["status"]["phase"] == phase).count());
    let retries: usize = active.iter().filter_map(|pod| usize::try_from(restarts(pod)).ok()).sum();
    let remaining = match spec.get("completions") {
        Some(completions) => count(completions).saturating_sub(succeeded),
        // A Job without `completions` is a work queue. Once any pod has succeeded, it starts no more pods and waits for the active pods.
        None if succeeded > 0 => active.len(),
        None => usize::MAX,
    };
    let mut status = json!({"startTime": old_status["startTime"].as_str().unwrap_or(now), "succeeded": succeeded, "failed": failed});
    let condition = |name: &str, reason: &str| json!([{"type": name, "status": "True", "reason": reason, "lastProbeTime": now, "lastTransitionTime": now}]);
    let mut desired_active = 0;
    if failed + retries > count(&spec["backoffLimit"]) {
        status["conditions"] = condition("Failed", "BackoffLimitExceeded");
    } else if remaining == 0 {
        status["conditions"] = condition("Complete", "CompletionsReached");
        status["completionTime"] = json!(now);
    } else if spec["suspend"] != true {
        desired_active = remaining.min(count(&spec["parallelism"])).min(MAX_CREATES_PER_RECONCILE);
    }
    status["active"] = json!(active.len().min(desired_active));
    let mut pod = new_pod(job, "Job");
    let runs_for = &mut pod["metadata"]["annotations"][COMPLETE];
    if runs_for.is_null() {
        *runs_for = json!("1s");
    }
    let create = vec![pod; desired_active.saturating_sub(active.len())];
    Plan { claims: Vec::new(), create, delete: active.into_iter().skip(desired_active).collect(), status }
}
