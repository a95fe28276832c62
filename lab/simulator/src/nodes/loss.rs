//! Handles the pods of a lost node. In the lab, this module replaces upstream's node lifecycle controller, taint eviction controller and
//! pod garbage collector.
//!
//! A node whose `Ready` condition is not `True` is tainted, and its pods are marked unready. A pod is deleted if it does not tolerate a
//! `NoExecute` taint or its toleration has expired. The pods of a deleted node are removed after a delay. A pure function ([`decide`])
//! makes these decisions. Heartbeats are not monitored: a node is lost only when a client changes its `Ready` condition or deletes it.

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::Key;
use super::taints::{self, Readiness};
use crate::events::{self, EventSubject};
use crate::local::{Local, NODES, PODS};
use crate::registry::error::ApiError;
use crate::registry::object::{meta, parse, time_text};
use crate::store::{Event, EventType};

/// The delays in handling a lost node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delays {
    /// How long a node must be missing before its pods are removed.
    pub(crate) quarantine: SignedDuration,
}

impl Default for Delays {
    /// Returns upstream's values.
    fn default() -> Self {
        Self { quarantine: SignedDuration::from_secs(40) }
    }
}

/// Watches nodes and their pods until `stop` completes.
///
/// # Errors
/// Fails if the API server does not serve pods and nodes.
pub(crate) async fn monitor_nodes(
    local: &Local,
    times: Delays,
    stop: impl Future<Output = ()>,
) -> Result<(), ApiError> {
    let mut stop = pin!(stop);
    loop {
        let (nodes, mut node_watch) = local.list_and_watch(NODES)?;
        let (pods, mut pod_watch) = local.list_and_watch(PODS)?;
        let mut loss_controller = NodeLossController::new(local.clone(), times);
        for pod in &pods {
            loss_controller.index_pod(&parse(&pod.body));
        }
        for node in &nodes {
            loss_controller.observe_node(parse(&node.body), Timestamp::now());
        }
        loss_controller.check_all_pods(Timestamp::now());
        loop {
            let watch_result = tokio::select! {
                () = &mut stop => return Ok(()),
                batch = node_watch.next_batch() => batch.map(|events| {
                    for event in events {
                        loss_controller.handle_node_event(&event, Timestamp::now());
                    }
                }),
                batch = pod_watch.next_batch() => batch.map(|events| {
                    for event in events {
                        loss_controller.handle_pod_event(&event, Timestamp::now());
                    }
                }),
                () = tokio::time::sleep(loss_controller.time_until_next_check(Timestamp::now())) => {
                    loss_controller.run_due_checks(Timestamp::now());
                    Ok(())
                }
            };
            // A watch has fallen too far behind, so relist.
            if watch_result.is_err() {
                break;
            }
        }
    }
}

/// The last observed state of a node.
#[derive(Clone, Debug)]
enum NodeState {
    /// The Node object, and the time at which its current taints were first seen.
    Present(Value, Timestamp),
    /// The Node has been missing since this time.
    Gone(Timestamp),
}

/// The action to take for a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PodAction {
    /// The pod stays. If a time is given, the pod is checked again then.
    Keep(Option<Timestamp>),
    /// Its Node no longer exists, so the pod is force-deleted.
    Orphaned,
    /// Its node is out of service and the pod is already being deleted, so it is force-deleted.
    OutOfService,
    /// It does not tolerate its node's taints, so it is deleted gracefully.
    Evicted,
}

/// The actions to take for a pod because of the state of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Decision {
    /// Whether the pod must be marked unready, because it reports ready on a lost node.
    unready: bool,
    action: PodAction,
}

fn decide(pod: &Value, node: &NodeState, times: Delays, now: Timestamp) -> Decision {
    let deleted = !meta(pod, "deletionTimestamp").is_empty();
    match node {
        NodeState::Gone(since) => {
            let end = since.saturating_add(times.quarantine).unwrap_or(Timestamp::MAX);
            let action = if end <= now { PodAction::Orphaned } else { PodAction::Keep(Some(end)) };
            Decision { unready: false, action }
        }
        NodeState::Present(node, since) => {
            let lost = matches!(taints::readiness(node), Readiness::NotReady | Readiness::Unknown);
            let action = match taints::eviction_time(node, pod, *since) {
                _ if deleted && taints::is_out_of_service(node) => PodAction::OutOfService,
                Some(end) if end <= now && !deleted => PodAction::Evicted,
                end => PodAction::Keep(end.filter(|_| !deleted)),
            };
            Decision { unready: lost && is_ready(pod), action }
        }
    }
}

struct NodeLossController {
    local: Local,
    times: Delays,
    nodes: HashMap<String, NodeState>,
    /// The pods by node name, whether or not that Node exists.
    pods: HashMap<String, BTreeSet<Key>>,
    /// The scheduled checks of pods. A set avoids duplicates, because every watch event of a pod can schedule the same check again.
    scheduled_checks: BTreeSet<(Timestamp, Key)>,
}

impl NodeLossController {
    fn new(local: Local, times: Delays) -> Self {
        Self { local, times, nodes: HashMap::new(), pods: HashMap::new(), scheduled_checks: BTreeSet::new() }
    }

    fn index_pod(&mut self, pod: &Value) {
        let node = node_of(pod);
        if !node.is_empty() {
            let key = (meta(pod, "namespace").into(), meta(pod, "name").into());
            self.pods.entry(node.to_owned()).or_default().insert(key);
        }
    }

    fn handle_pod_event(&mut self, event: &Event, now: Timestamp) {
        let key = (Arc::clone(&event.object.namespace), Arc::clone(&event.object.name));
        let pod = parse(&event.object.body);
        if event.ty == EventType::Deleted {
            if let Some(pods) = self.pods.get_mut(node_of(&pod)) {
                pods.remove(&key);
                if pods.is_empty() {
                    self.pods.remove(node_of(&pod));
                }
            }
            return;
        }
        self.index_pod(&pod);
        self.check_pod(&key, now);
    }

    fn handle_node_event(&mut self, event: &Event, now: Timestamp) {
        let name = event.object.name.to_string();
        if event.ty == EventType::Deleted {
            self.nodes.remove(&name);
        } else {
            self.observe_node(parse(&event.object.body), now);
        }
        self.check_pods_on(&name, now);
    }

    fn observe_node(&mut self, node: Value, now: Timestamp) {
        let name = meta(&node, "name").to_owned();
        let before = self.nodes.get(&name);
        let since = match before {
            Some(NodeState::Present(before, since))
                if taints::taints_of(before) == taints::taints_of(&node) =>
            {
                *since
            }
            _ => now,
        };
        let was_ready = matches!(before, Some(NodeState::Present(before, _)) if taints::readiness(before) == Readiness::Ready);
        let lost = matches!(taints::readiness(&node), Readiness::NotReady | Readiness::Unknown);
        if was_ready && lost {
            let subject = EventSubject { object: &node, component: "node-controller", host: "" };
            let text = format!("Node {name} status is now: NodeNotReady");
            events::emit_event(&self.local, &subject, ("Normal", "NodeNotReady"), &text, None);
        }
        if let Some(taints) = taints::corrected_taints(&node, now) {
            let result = self.local.update(NODES, ("", &name), |node| node["spec"]["taints"] = json!(taints));
            log_failure(&name, result);
        }
        self.nodes.insert(name, NodeState::Present(node, since));
    }

    fn check_all_pods(&mut self, now: Timestamp) {
        for node in self.pods.keys().cloned().collect::<Vec<_>>() {
            self.check_pods_on(&node, now);
        }
    }

    fn check_pods_on(&mut self, node: &str, now: Timestamp) {
        for key in self.pods.get(node).cloned().unwrap_or_default() {
            self.check_pod(&key, now);
        }
    }

    fn time_until_next_check(&self, now: Timestamp) -> std::time::Duration {
        const IDLE_WAIT_MILLIS: i64 = 3_600_000;
        let wait = self
            .scheduled_checks
            .first()
            .map_or(IDLE_WAIT_MILLIS, |(at, _)| at.as_millisecond() - now.as_millisecond() + 1);
        std::time::Duration::from_millis(u64::try_from(wait).unwrap_or_default())
    }

    fn run_due_checks(&mut self, now: Timestamp) {
        let mut due = BTreeSet::new();
        while self.scheduled_checks.first().is_some_and(|(at, _)| *at <= now) {
            due.extend(self.scheduled_checks.pop_first().map(|(_, key)| key));
        }
        for key in due {
            self.check_pod(&key, now);
        }
    }

    /// Checks a pod and takes the actions that are due.
    fn check_pod(&mut self, key: &Key, now: Timestamp) {
        let Some(pod) = self.local.get(PODS, &key.0, &key.1) else { return };
        let name = node_of(&pod);
        if name.is_empty() {
            return;
        }
        let node = self.nodes.entry(name.to_owned()).or_insert(NodeState::Gone(now));
        let decision = decide(&pod, node, self.times, now);
        if decision.unready {
            let result = self.local.update_status(PODS, (&key.0, &key.1), |pod| mark_unready(pod, now));
            log_failure(&key.1, result);
            let subject = EventSubject { object: &pod, component: "node-controller", host: "" };
            events::emit_event(&self.local, &subject, ("Warning", "NodeNotReady"), "Node is not ready", None);
        }
        match decision.action {
            PodAction::Keep(None) => {}
            PodAction::Keep(Some(next_check)) => {
                self.scheduled_checks.insert((next_check, key.clone()));
            }
            // The Node may have been recreated, and its watch event may not have arrived yet. So look for the Node in the store.
            PodAction::Orphaned if self.local.get(NODES, "", name).is_some() => {}
            PodAction::Orphaned => {
                let disruption = ("DeletionByPodGC", "PodGC: node no longer exists");
                self.remove(key, &pod, Some(disruption), now);
            }
            PodAction::OutOfService => self.remove(key, &pod, None, now),
            PodAction::Evicted => self.evict(key, &pod, now),
        }
    }

    /// Force-deletes a pod, because its kubelet is gone and cannot complete the deletion. `disruption` is the reason and message of the
    /// `DisruptionTarget` condition to add, if any.
    fn remove(&self, key: &Key, pod: &Value, disruption: Option<(&str, &str)>, now: Timestamp) {
        let namespaced_name = (&*key.0, &*key.1);
        let ended = matches!(pod["status"]["phase"].as_str(), Some("Failed" | "Succeeded"));
        if !ended {
            let result = self.local.update_status(PODS, namespaced_name, |pod| {
                pod["status"]["phase"] = json!("Failed");
                if let Some(disruption) = disruption {
                    mark_disrupted(pod, disruption, now);
                }
            });
            log_failure(namespaced_name.1, result);
        }
        log_failure(
            namespaced_name.1,
            self.local.delete(PODS, namespaced_name, Some(0), Some(meta(pod, "uid"))),
        );
    }

    fn evict(&self, key: &Key, pod: &Value, now: Timestamp) {
        let namespaced_name = (&*key.0, &*key.1);
        let subject = EventSubject { object: pod, component: "taint-eviction-controller", host: "" };
        let text = format!("Marking for deletion Pod {}/{}", namespaced_name.0, namespaced_name.1);
        events::emit_event(&self.local, &subject, ("Normal", "TaintManagerEviction"), &text, None);
        let disruption = ("DeletionByTaintManager", "Taint manager: deleting due to NoExecute taint");
        log_failure(
            namespaced_name.1,
            self.local.update_status(PODS, namespaced_name, |pod| mark_disrupted(pod, disruption, now)),
        );
        log_failure(
            namespaced_name.1,
            self.local.delete(PODS, namespaced_name, None, Some(meta(pod, "uid"))),
        );
    }
}

/// Logs a failed write, unless the object has been deleted in the meantime.
fn log_failure<T>(name: &str, result: Result<T, ApiError>) {
    if let Err(error) = result
        && error.code() != 404
    {
        tracing::warn!(name, %error, "failed to handle the loss of a node");
    }
}

fn node_of(pod: &Value) -> &str {
    pod.pointer("/spec/nodeName").and_then(Value::as_str).unwrap_or_default()
}

fn is_ready(pod: &Value) -> bool {
    let conditions = pod.pointer("/status/conditions").and_then(Value::as_array);
    conditions
        .into_iter()
        .flatten()
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

fn mark_unready(pod: &mut Value, now: Timestamp) {
    let conditions = pod.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten().filter(|condition| condition["type"] == "Ready") {
        if condition["status"] == "True" {
            condition["status"] = json!("False");
            condition["lastTransitionTime"] = json!(time_text(now));
        }
    }
}

fn mark_disrupted(pod: &mut Value, (reason, message): (&str, &str), now: Timestamp) {
    let condition = json!({
        "type": "DisruptionTarget", "status": "True", "reason": reason, "message": message, "lastProbeTime": null,
        "lastTransitionTime": time_text(now),
    });
    let conditions = &mut pod["status"]["conditions"];
    if !conditions.is_array() {
        *conditions = json!([]);
    }
    if let Value::Array(list) = conditions {
        list.retain(|existing| existing["type"] != "DisruptionTarget");
        list.push(condition);
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;
    use crate::testing;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn a_pod_is_kept_if_its_node_exists_but_was_not_observed_yet() {
        let local = Local::new(testing::api(), "node-loss");
        local.create(NODES, "", &json!({"metadata": {"name": "unobserved"}})).unwrap();
        for (name, node) in [("kept", "unobserved"), ("orphan", "gone")] {
            let spec = json!({"nodeName": node, "containers": [{"name": "c", "image": "i:1"}]});
            local.create(PODS, "default", &json!({"metadata": {"name": name}, "spec": spec})).unwrap();
        }
        let mut loss_controller =
            NodeLossController::new(local.clone(), Delays { quarantine: SignedDuration::ZERO });
        for pod in local.list(PODS, None) {
            loss_controller.index_pod(&pod);
        }
        loss_controller.check_all_pods(at(100));
        let pods = local.list(PODS, None);
        assert_eq!(pods.iter().map(|pod| meta(pod, "name")).collect::<Vec<_>>(), ["kept"]);
    }

    fn node(ready: &str, taints: &Value) -> NodeState {
        let conditions = json!([{"type": "Ready", "status": ready}]);
        NodeState::Present(json!({"spec": {"taints": taints}, "status": {"conditions": conditions}}), at(100))
    }

    fn pod(deleted: bool) -> Value {
        let mut pod = json!({
            "metadata": {}, "status": {"conditions": [{"type": "Ready", "status": "True"}]},
            "spec": {"tolerations": [{"key": "node.kubernetes.io/unreachable", "operator": "Exists",
                "effect": "NoExecute", "tolerationSeconds": 300}]},
        });
        if deleted {
            pod["metadata"]["deletionTimestamp"] = json!("1970-01-01T00:00:00Z");
        }
        pod
    }

    #[rstest]
    #[case::ready(node("True", &json!([])), false, 1000, (false, PodAction::Keep(None)))]
    #[case::unknown(node("Unknown", &json!([])), false, 1000, (true, PodAction::Keep(None)))]
    #[case::tolerated_for_a_while(node("Unknown", &json!([{"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}])),
        false, 399, (true, PodAction::Keep(Some(at(400)))))]
    #[case::no_longer_tolerated(node("Unknown", &json!([{"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}])),
        false, 400, (true, PodAction::Evicted))]
    #[case::already_being_deleted(node("Unknown", &json!([{"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}])),
        true, 400, (true, PodAction::Keep(None)))]
    #[case::not_tolerated(node("True", &json!([{"key": "mine", "effect": "NoExecute"}])), false, 100, (false, PodAction::Evicted))]
    #[case::out_of_service(node("Unknown", &json!([{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}])),
        true, 100, (true, PodAction::OutOfService))]
    #[case::node_just_deleted(NodeState::Gone(at(100)), false, 139, (false, PodAction::Keep(Some(at(140)))))]
    #[case::gone(NodeState::Gone(at(100)), false, 140, (false, PodAction::Orphaned))]
    #[case::node_deleted_while_terminating(NodeState::Gone(at(100)), true, 140, (false, PodAction::Orphaned))]
    fn node_state_decides_readiness_eviction_and_removal(
        #[case] node: NodeState,
        #[case] deleted: bool,
        #[case] now: i64,
        #[case] (unready, action): (bool, PodAction),
    ) {
        assert_eq!(decide(&pod(deleted), &node, Delays::default(), at(now)), Decision { unready, action });
    }
}
