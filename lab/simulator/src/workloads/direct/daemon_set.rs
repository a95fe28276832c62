//! A DaemonSet: one pod on each eligible node.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{
    Plan, REVISION_LABEL, count, elements, has_revision, is_available, is_terminating, new_pod, revision,
};
use crate::nodes::{matches_node_selection, untolerated_taint};
use crate::registry::object::meta;
use crate::workloads::replicas::{is_active, node};

/// The key and effect of each taint that every daemon pod tolerates. The keys omit the prefix `node.kubernetes.io/`.
const TOLERATED: [(&str, &str); 6] = [
    ("not-ready", "NoExecute"),
    ("unreachable", "NoExecute"),
    ("disk-pressure", "NoSchedule"),
    ("memory-pressure", "NoSchedule"),
    ("pid-pressure", "NoSchedule"),
    ("unschedulable", "NoSchedule"),
];

pub(in crate::workloads) fn plan<'a>(set: &Value, pods: &'a [Value], nodes: &[Value]) -> Plan<'a> {
    let revision = revision(set);
    let template = template(set, &revision);
    let mut by_node: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
    for pod in pods {
        by_node.entry(node(pod)).or_default().push(pod);
    }
    let (mut plan, mut desired, mut scheduled_pods) = (Plan::default(), 0, Vec::new());
    for node in nodes.iter().filter(|node| matches_node_selection(&template, node)) {
        let mut pods_on_node = by_node.remove(meta(node, "name")).unwrap_or_default();
        // Here, a taint only prevents the creation of a new pod. Evicting an existing pod is the job of the taint eviction controller.
        let eligible = untolerated_taint(node, &template).is_none();
        if eligible && pods_on_node.is_empty() {
            let mut pod = template.clone();
            pod["spec"]["nodeName"] = node["metadata"]["name"].clone();
            plan.create.push(pod);
        }
        let kept = pods_on_node.iter().position(|pod| is_active(pod)).map(|index| pods_on_node.remove(index));
        desired += usize::from(eligible);
        scheduled_pods.extend(kept.filter(|_| eligible));
        plan.delete.extend(pods_on_node);
    }
    plan.delete.extend(by_node.into_values().flatten());
    plan.delete.retain(|pod| !is_terminating(pod));

    let ready = scheduled_pods.iter().filter(|pod| is_available(pod)).count();
    let outdated = || scheduled_pods.iter().copied().filter(|pod| !has_revision(pod, &revision));
    let strategy = &set["spec"]["updateStrategy"];
    if strategy["type"] != "OnDelete" {
        let limit = &strategy["rollingUpdate"]["maxUnavailable"];
        let percent = limit.as_str().and_then(|text| text.strip_suffix('%')?.parse::<u8>().ok());
        let limit =
            percent.map_or(count(limit), |percent| (desired * usize::from(percent)).div_ceil(100)).max(1);
        plan.delete.extend(outdated().filter(|pod| !is_available(pod)));
        plan.delete
            .extend(outdated().filter(|pod| is_available(pod)).take(limit.saturating_sub(desired - ready)));
    }
    plan.status = json!({
        "observedGeneration": set["metadata"]["generation"],
        "desiredNumberScheduled": desired, "currentNumberScheduled": scheduled_pods.len(),
        "updatedNumberScheduled": scheduled_pods.len() - outdated().count(),
        "numberMisscheduled": pods.iter().filter(|pod| is_active(pod)).count() - scheduled_pods.len(),
        "numberReady": ready, "numberAvailable": ready, "numberUnavailable": desired - ready,
    });
    plan
}

fn template(set: &Value, revision: &str) -> Value {
    let mut pod = new_pod(set, "DaemonSet");
    pod["metadata"]["labels"][REVISION_LABEL] = json!(revision);
    let added = TOLERATED
        .map(|(key, effect)| json!({"key": format!("node.kubernetes.io/{key}"), "operator": "Exists", "effect": effect}));
    pod["spec"]["tolerations"] = [elements(&pod["spec"]["tolerations"]), &added].concat().into();
    pod
}
