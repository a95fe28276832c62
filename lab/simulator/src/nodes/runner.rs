//! The single task that runs all simulated nodes. It watches nodes and pods, schedules pods, and syncs them on watch events and timers.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::kubelet::{DueProbe, Kubelets};
use super::probes::{failure_message, predict_failure};
use super::probing::{ProbeResult, Termination};
use super::scheduler::{self, Candidate, Unschedulable};
use super::taints::{self, Readiness};
use super::{Key, SimulatedNode, registration};
use crate::events::{self, EventSubject};
use crate::local::{Local, NODES, PODS};
use crate::registry::error::ApiError;
use crate::registry::object::{meta, parse, time_text};
use crate::store::{Event, EventType};

/// The interval at which the scheduler retries an unschedulable pod.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The longest wait for a timer.
const LONGEST_WAIT: Duration = Duration::from_hours(1);

/// A request to run a container's probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeRequest {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The container, as in the pod's spec.
    pub container: Value,
    /// The probe, as in the container's spec.
    pub probe: Value,
}

/// Executes probes, and reports container exits and evictions, for pods that have real processes and ports (`lab --network`).
pub trait Prober: Send + Sync {
    /// Whether a probe can really run. If it cannot, its result is simulated.
    fn can_run(&self, _request: &ProbeRequest) -> bool {
        true
    }

    /// Runs a probe once, within the probe's own timeout.
    fn probe(&self, request: ProbeRequest) -> BoxFuture<'static, ProbeResult>;

    /// Waits for the next container exit or eviction, and returns it with the pod's namespace and name.
    fn next_termination(&self) -> BoxFuture<'_, (String, String, Termination)>;
}

/// Runs the nodes until `stop` completes. With a prober, the pods' probes are executed. Without a prober, pods follow a
/// simulated timeline.
///
/// # Errors
/// Fails if the API server does not serve pods and nodes, or rejects the Node objects.
pub(crate) async fn run(
    local: &Local,
    simulated_nodes: Vec<SimulatedNode>,
    prober: Option<Arc<dyn Prober>>,
    stop: impl Future<Output = ()>,
) -> Result<(), ApiError> {
    registration::register(local, &simulated_nodes, Timestamp::now())?;
    registration::label_network(local, prober.is_some())?;
    let mut stop = pin!(stop);
    let mut simulation = Simulation::new(local.clone(), simulated_nodes, prober.is_some());
    let mut probe_results = JoinSet::new();
    loop {
        let (nodes, mut node_watch) = local.list_and_watch(NODES)?;
        let (pods, mut pod_watch) = local.list_and_watch(PODS)?;
        simulation.reset();
        for node in &nodes {
            simulation.observe_node(parse(&node.body), Timestamp::now());
        }
        // The kubelets must know every address that is in use before they assign a new address, so sync the pods that have addresses first.
        let mut pods: Vec<Value> = pods.iter().map(|pod| parse(&pod.body)).collect();
        pods.sort_by_key(|pod| pod["status"]["podIPs"][0].is_null());
        for pod in pods {
            simulation.sync_pod(&pod, Timestamp::now());
        }
        loop {
            if let Some(prober) = &prober {
                for due_probe in simulation.kubelets.take_due_probes() {
                    probe_results.spawn(run_probe(Arc::clone(prober), due_probe));
                }
            }
            let next_wake = simulation.next_wake();
            let watch_result = tokio::select! {
                () = &mut stop => return Ok(()),
                Some(completed) = probe_results.join_next() => {
                    if let Ok((due_probe, result)) = completed {
                        simulation.record_result(&due_probe, &result);
                    }
                    Ok(())
                }
                (namespace, pod, termination) = next_termination(prober.as_deref()) => {
                    simulation.record_termination(&(namespace.into(), pod.into()), &termination);
                    Ok(())
                }
                batch = node_watch.next_batch() => batch.map(|events| {
                    for event in events {
                        simulation.handle_node_event(&event);
                    }
                }),
                // Handle pending Node events first, so that the scheduler sees the nodes' current state.
                batch = pod_watch.next_batch() => batch.and_then(|events| {
                    for event in node_watch.poll()? {
                        simulation.handle_node_event(&event);
                    }
                    for event in events {
                        simulation.handle_pod_event(&event);
                    }
                    Ok(())
                }),
                () = sleep_until(next_wake) => {
                    simulation.wake(Timestamp::now());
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

/// Runs a probe.
async fn run_probe(prober: Arc<dyn Prober>, due_probe: DueProbe) -> (DueProbe, ProbeResult) {
    let (namespace, pod) = (due_probe.key.0.to_string(), due_probe.key.1.to_string());
    let request = ProbeRequest {
        namespace,
        pod,
        container: due_probe.container.clone(),
        probe: due_probe.probe.clone(),
    };
    let result = if prober.can_run(&request) {
        prober.probe(request).await
    } else {
        predict_failure(&request.probe)
            .map_or(ProbeResult::Passed, |kind| ProbeResult::Failed(failure_message(kind).to_owned()))
    };
    (due_probe, result)
}

/// Waits for the next container exit or eviction. Without a prober, it never completes.
async fn next_termination(prober: Option<&dyn Prober>) -> (String, String, Termination) {
    match prober {
        Some(prober) => prober.next_termination().await,
        None => std::future::pending().await,
    }
}

struct Simulation {
    local: Local,
    kubelets: Kubelets,
    /// The Node object of each simulated node, if it exists.
    nodes: Vec<Option<Value>>,
    /// The unschedulable pods, each with the message of its last Event and the time of its next retry.
    pending: HashMap<Key, (String, Instant)>,
    /// The node to which the last pod was bound.
    last_bound_node: Option<usize>,
    scheduled_syncs: BinaryHeap<Reverse<(Instant, Key)>>,
}

impl Simulation {
    fn new(local: Local, simulated_nodes: Vec<SimulatedNode>, runs_probes: bool) -> Self {
        let nodes = vec![None; simulated_nodes.len()];
        let kubelets = Kubelets::new(local.clone(), simulated_nodes, runs_probes);
        Self {
            local,
            kubelets,
            nodes,
            pending: HashMap::new(),
            last_bound_node: None,
            scheduled_syncs: BinaryHeap::new(),
        }
    }

    fn reset(&mut self) {
        self.kubelets.clear();
        self.nodes.fill(None);
        self.pending.clear();
        self.scheduled_syncs.clear();
    }

    fn handle_pod_event(&mut self, event: &Event) {
        let key = (Arc::clone(&event.object.namespace), Arc::clone(&event.object.name));
        if event.ty == EventType::Deleted {
            self.forget(&key);
        } else {
            // The pod may have changed again since this event, so sync its latest version.
            self.sync_by_key(&key, Timestamp::now());
        }
    }

    fn record_result(&mut self, due_probe: &DueProbe, result: &ProbeResult) {
        let now = Timestamp::now();
        self.kubelets.record_result(due_probe, result, now);
        self.sync_by_key(&due_probe.key, now);
    }

    fn record_termination(&mut self, key: &Key, termination: &Termination) {
        let now = Timestamp::now();
        self.kubelets.record_termination(key, termination, now);
        self.sync_by_key(key, now);
    }

    fn handle_node_event(&mut self, event: &Event) {
        let now = Timestamp::now();
        if event.ty != EventType::Deleted {
            self.observe_node(parse(&event.object.body), now);
        } else if let Some(node_index) = self.kubelets.node_index(&event.object.name) {
            self.nodes[node_index] = None;
        }
    }

    /// Records a Node, and syncs its pods if its readiness has changed. Also retries the pending pods, because they may now fit.
    fn observe_node(&mut self, node: Value, now: Timestamp) {
        let Some(node_index) = self.kubelets.node_index(meta(&node, "name")) else { return };
        if taints::readiness(&node) == Readiness::Unreported {
            // A client recreated the Node without a status. Fill in the status, as the node's kubelet would.
            let simulated = &self.kubelets.simulated_nodes[node_index];
            if let Err(error) = registration::fill_in_node(&self.local, simulated, now) {
                tracing::warn!(node = simulated.name, %error, "failed to update the status of a simulated node");
            }
        }
        let before = self.readiness(node_index);
        self.nodes[node_index] = Some(node);
        if before != self.readiness(node_index) {
            for key in self.kubelets.pods_on(node_index) {
                self.sync_by_key(&key, now);
            }
        }
        for key in self.pending.keys().cloned().collect::<Vec<_>>() {
            self.sync_by_key(&key, now);
        }
    }

    /// Returns a node's readiness. If the Node object is missing, returns `Unreported`, so that the kubelet keeps syncing its pods.
    fn readiness(&self, node_index: usize) -> Readiness {
        self.nodes[node_index].as_ref().map_or(Readiness::Unreported, taints::readiness)
    }

    fn next_wake(&self) -> Instant {
        let latest = Instant::now() + LONGEST_WAIT;
        self.scheduled_syncs.peek().map_or(latest, |Reverse((at, _))| latest.min(*at))
    }

    fn wake(&mut self, now: Timestamp) {
        let instant = Instant::now();
        while self.scheduled_syncs.peek().is_some_and(|Reverse((at, _))| *at <= instant) {
            let Some(Reverse((_, key))) = self.scheduled_syncs.pop() else { return };
            self.sync_by_key(&key, now);
        }
    }

    fn sync_by_key(&mut self, key: &Key, now: Timestamp) {
        match self.local.get(PODS, &key.0, &key.1) {
            Some(pod) => self.sync_pod(&pod, now),
            None => self.forget(key),
        }
    }

    fn forget(&mut self, key: &Key) {
        self.kubelets.forget(key);
        self.pending.remove(key);
    }

    /// Schedules one pod, or syncs it to its state at `now`.
    fn sync_pod(&mut self, pod: &Value, now: Timestamp) {
        let key: Key = (meta(pod, "namespace").into(), meta(pod, "name").into());
        if scheduler::needs_scheduling(pod) {
            self.schedule(pod, &key, now);
            return;
        }
        self.pending.remove(&key);
        let node = pod.pointer("/spec/nodeName").and_then(Value::as_str).unwrap_or_default();
        let Some(node_index) = self.kubelets.node_index(node) else { return };
        let readiness = self.readiness(node_index);
        if let Ok(next) = self.kubelets.sync_pod(&key, pod, (node_index, readiness), now) {
            self.scheduled_syncs.extend(next.map(|next| Reverse((next, key))));
        } else {
            tracing::warn!(pod = %key.1, node, "the node's pod range is full");
            self.scheduled_syncs.push(Reverse((Instant::now() + RETRY_INTERVAL, key)));
        }
    }

    fn schedule(&mut self, pod: &Value, key: &Key, now: Timestamp) {
        let candidates: Vec<Candidate<'_>> = self
            .nodes
            .iter()
            .enumerate()
            .filter_map(|(node_index, node)| {
                Some(Candidate { node_index, node: node.as_ref()?, pods: self.kubelets.load(node_index) })
            })
            .collect();
        let node_index = match scheduler::choose(pod, &candidates, self.last_bound_node) {
            Ok(node_index) => node_index,
            Err(reason) => return self.report_unschedulable(pod, key, &reason, now),
        };
        let node = self.kubelets.simulated_nodes[node_index].name.clone();
        match self.local.bind(&key.0, &key.1, &node) {
            Ok(()) => {
                self.last_bound_node = Some(node_index);
                let text = format!("Successfully assigned {}/{} to {node}", key.0, key.1);
                let subject = EventSubject { object: pod, component: "default-scheduler", host: "" };
                events::emit_event(&self.local, &subject, ("Normal", "Scheduled"), &text, None);
                // Count the pod against the node's capacity immediately, without waiting for its watch event.
                self.sync_by_key(key, now);
            }
            Err(error) => tracing::debug!(pod = %key.1, %error, "failed to bind a pod"),
        }
    }

    /// Reports why a pod is unschedulable, once for each reason, and schedules a retry.
    fn report_unschedulable(&mut self, pod: &Value, key: &Key, reason: &Unschedulable, now: Timestamp) {
        let message = &reason.0;
        let previous = self.pending.remove(key);
        let scheduled = previous.as_ref().map(|(_, retry)| *retry).filter(|retry| *retry > Instant::now());
        let next = scheduled.unwrap_or_else(|| {
            let retry = Instant::now() + RETRY_INTERVAL;
            self.scheduled_syncs.push(Reverse((retry, key.clone())));
            retry
        });
        self.pending.insert(key.clone(), (message.clone(), next));
        if previous.is_some_and(|(reported, _)| reported == *message) {
            return;
        }
        let subject = EventSubject { object: pod, component: "default-scheduler", host: "" };
        events::emit_event(&self.local, &subject, ("Warning", "FailedScheduling"), message, None);
        let marked = self.local.update_status(PODS, (&key.0, &key.1), |pod| {
            mark_unschedulable(pod, message, now);
        });
        if let Err(error) = marked {
            tracing::debug!(pod = %key.1, %error, "failed to mark a pod unschedulable");
        }
    }
}

/// Sets the pod's `PodScheduled` condition to `False`.
fn mark_unschedulable(pod: &mut Value, message: &str, now: Timestamp) {
    let conditions = &mut pod["status"]["conditions"];
    if !conditions.is_array() {
        *conditions = json!([]);
    }
    let Value::Array(list) = conditions else { return };
    let index = list.iter().position(|old| old["type"] == "PodScheduled");
    let previous = index.map(|index| list.remove(index)).filter(|old| old["status"] == "False");
    list.push(json!({
        "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message,
        "lastProbeTime": null,
        "lastTransitionTime": previous.map_or(json!(time_text(now)), |old| old["lastTransitionTime"].clone()),
    }));
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;
    use service_api::address::Family;

    use super::*;
    use crate::nodes::{Settings, simulated_nodes};
    use crate::testing;

    #[tokio::test(start_paused = true)]
    async fn a_pod_starts_and_stays_running_when_the_clock_is_set_back() {
        let local = Local::new(testing::api(), "kubelet");
        let nodes = simulated_nodes(&Settings { count: 1, zones: vec!["a".into()] }, &[Family::V4]).unwrap();
        let pod = json!({"metadata": {"name": "web"},
            "spec": {"nodeName": nodes[0].name, "containers": [{"name": "c", "image": "i:1"}]}});
        local.create(PODS, "default", &pod).unwrap();
        let mut simulation = Simulation::new(local.clone(), nodes, false);
        let phase = || local.get(PODS, "default", "web").unwrap()["status"]["phase"].clone();
        let (key, start): (Key, _) = (("default".into(), "web".into()), Timestamp::now());
        simulation.sync_by_key(&key, start);
        assert_eq!(phase(), "Pending");

        sleep_until(simulation.next_wake()).await;
        simulation.wake(start - SignedDuration::from_hours(1));
        assert_eq!(phase(), "Running");
        simulation.sync_by_key(&key, start - SignedDuration::from_hours(2));
        assert_eq!(phase(), "Running");
    }
}
