//! A StatefulSet: pods with stable names and host names, created, deleted and updated in order.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use service_api::keys;

use super::{
    MAX_CREATES_PER_RECONCILE, Plan, REVISION_LABEL, count, elements, has_revision, is_available,
    is_terminating, new_pod, revision,
};
use crate::registry::object::meta;
use crate::workloads::replicas::is_active;

/// Returns the ordinal in a pod name of the form `<StatefulSet name>-<ordinal>`, or `None` for any other name.
pub(in crate::workloads) fn ordinal(set: &Value, pod: &str) -> Option<usize> {
    pod.strip_prefix(meta(set, "name"))?.strip_prefix('-')?.parse().ok()
}

pub(in crate::workloads) fn plan<'a>(set: &Value, pods: &'a [Value]) -> Plan<'a> {
    let spec = &set["spec"];
    let revision = format!("{}-{}", meta(set, "name"), revision(set));
    let pods: BTreeMap<usize, &Value> =
        pods.iter().filter_map(|pod| Some((ordinal(set, meta(pod, "name"))?, pod))).collect();
    let first = count(&spec["ordinals"]["start"]);
    let desired_ordinals = first..first + count(&spec["replicas"]);
    let ordered = spec["podManagementPolicy"] != "Parallel";
    let batch_size = if ordered { 1 } else { usize::MAX };
    let mut plan = Plan { status: status(set, &pods, &revision), ..Plan::default() };

    let unavailable =
        desired_ordinals.clone().filter(|ordinal| !pods.get(ordinal).is_some_and(|pod| is_available(pod)));
    let mut all_available = true;
    for ordinal in unavailable.take(batch_size) {
        all_available = false;
        match pods.get(&ordinal) {
            None if plan.create.len() == MAX_CREATES_PER_RECONCILE => break,
            None => add_pod(&mut plan, set, ordinal, &revision),
            Some(pod) if !is_active(pod) => plan.delete.push(pod),
            Some(_) => {}
        }
    }
    if all_available || !ordered {
        let surplus = pods.iter().rev().filter(|(ordinal, _)| !desired_ordinals.contains(*ordinal));
        plan.delete.extend(surplus.take(batch_size).map(|(_, pod)| *pod));
    }
    if (!ordered || (all_available && plan.delete.is_empty())) && spec["updateStrategy"]["type"] != "OnDelete"
    {
        // Pods are updated from the highest ordinal down. Each pod waits until the pod with the next higher ordinal is updated and
        // available.
        let partition = first + count(&spec["updateStrategy"]["rollingUpdate"]["partition"]);
        let mut updating =
            (partition..desired_ordinals.end).rev().map_while(|ordinal| pods.get(&ordinal).copied());
        let next = updating.find(|pod| !has_revision(pod, &revision) || !is_available(pod));
        plan.delete.extend(next.filter(|pod| !has_revision(pod, &revision)));
    }
    plan.delete.retain(|pod| !is_terminating(pod));
    plan
}

fn add_pod(plan: &mut Plan<'_>, set: &Value, ordinal: usize, revision: &str) {
    let name = format!("{}-{ordinal}", meta(set, "name"));
    let mut pod = new_pod(set, "StatefulSet");
    pod["metadata"]["name"] = json!(name);
    let labels = &mut pod["metadata"]["labels"];
    labels[keys::POD_NAME] = json!(name);
    labels[keys::POD_INDEX] = json!(ordinal.to_string());
    labels[REVISION_LABEL] = json!(revision);
    pod["spec"]["hostname"] = json!(name);
    pod["spec"]["subdomain"] = set["spec"]["serviceName"].clone();
    let mut volumes = elements(&pod["spec"]["volumes"]).to_vec();
    for template in elements(&set["spec"]["volumeClaimTemplates"]) {
        let volume = meta(template, "name");
        let claim = format!("{volume}-{name}");
        volumes.retain(|other| other["name"] != volume);
        volumes.push(json!({"name": volume, "persistentVolumeClaim": {"claimName": claim}}));
        let metadata = json!({"name": claim, "labels": set["spec"]["selector"]["matchLabels"]});
        plan.claims.push(json!({"metadata": metadata, "spec": template["spec"]}));
    }
    pod["spec"]["volumes"] = volumes.into();
    plan.create.push(pod);
}

fn status(set: &Value, pods: &BTreeMap<usize, &Value>, revision: &str) -> Value {
    let count_at_revision =
        |revision: &str| pods.values().filter(|pod| is_active(pod) && has_revision(pod, revision)).count();
    let ready = pods.values().filter(|pod| is_available(pod)).count();
    let rolled_out = count_at_revision(revision) == pods.len() && ready == count(&set["spec"]["replicas"]);
    let current = set["status"]["currentRevision"].as_str().filter(|_| !rolled_out).unwrap_or(revision);
    json!({
        "observedGeneration": set["metadata"]["generation"],
        "replicas": pods.len(), "readyReplicas": ready, "availableReplicas": ready,
        "currentRevision": current, "currentReplicas": count_at_revision(current),
        "updateRevision": revision, "updatedReplicas": count_at_revision(revision),
    })
}
