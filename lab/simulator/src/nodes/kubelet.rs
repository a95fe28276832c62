//! The kubelets of the simulated nodes. They assign pod addresses, report the status that [`super::lifecycle`] computes, and complete the
//! deletion of pods.
//!
//! If a node's `Ready` condition is `False`, its kubelet stops reporting pod status but still completes deletions. If the condition is
//! `Unknown`, the kubelet does neither. Kubelets never schedule pods.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::clock::Clock;
use super::lifecycle::{self, PodEvent, PodState};
use super::probes::ProbeKind;
use super::probing::{ProbeAttempt, ProbeResult, ProbeTracker, Termination};
use super::taints::Readiness;
use super::{Key, SimulatedNode};
use crate::events::{self, EventSubject, RecurringEvent};
use crate::local::{Local, PODS};
use crate::registry::error::ApiError;
use crate::registry::object::{meta, meta_list};

/// A kubelet's state for one pod.
struct PodRecord {
    uid: String,
    node: usize,
    addresses: Vec<IpAddr>,
    start: Timestamp,
    clock: Clock,
    /// The count that was last emitted for each of the pod's Events, by [`PodEvent::key`].
    emitted: HashMap<String, i64>,
    /// The probe results, or `None` if probes are simulated instead of executed.
    probing: Option<ProbeTracker>,
    /// The time for which the pod's next sync is already scheduled.
    next_sync_at: Option<Timestamp>,
    /// Whether the pod counts against its node's capacity. A pod does so until it terminates.
    active: bool,
}

/// The kubelets of all nodes.
pub(super) struct Kubelets {
    local: Local,
    pub(super) simulated_nodes: Vec<SimulatedNode>,
    pods: HashMap<Key, PodRecord>,
    /// The pod addresses that are in use.
    used_addresses: BTreeSet<IpAddr>,
    /// For each node, the offset at which the search for a free address resumes, so that a released address is not reused immediately.
    next_offsets: Vec<u32>,
    /// For each node, the number of pods that have not terminated.
    load: Vec<usize>,
    /// Whether probes are executed instead of simulated. If so, `due_probes` holds the probes that are due.
    runs_probes: bool,
    due_probes: Vec<DueProbe>,
}

/// A probe that is due to run.
#[derive(Debug)]
pub(super) struct DueProbe {
    /// The pod.
    pub(crate) key: Key,
    /// The pod's UID, which distinguishes pods with the same name.
    pub(crate) uid: String,
    /// Identifies the container, which of its probes is due, and which run of the container is probed.
    pub(crate) due: ProbeAttempt,
    /// The container in the pod's spec.
    pub(crate) container: Value,
    /// The probe in the container's spec.
    pub(crate) probe: Value,
}

/// The error for a node that has no address left for a pod.
pub(super) struct PodRangeFull;

impl Kubelets {
    /// Creates the kubelets of these nodes. `runs_probes` is true if probes are executed instead of simulated (`lab --network`).
    pub(super) fn new(local: Local, simulated_nodes: Vec<SimulatedNode>, runs_probes: bool) -> Self {
        let (next_offsets, load) = (vec![0; simulated_nodes.len()], vec![0; simulated_nodes.len()]);
        let (pods, used_addresses, due_probes) = (HashMap::new(), BTreeSet::new(), Vec::new());
        Self { local, simulated_nodes, pods, used_addresses, next_offsets, load, runs_probes, due_probes }
    }

    /// Takes the probes that are due. Each is returned only once.
    pub(super) fn take_due_probes(&mut self) -> Vec<DueProbe> {
        std::mem::take(&mut self.due_probes)
    }

    /// Records a probe result. The caller must then sync the pod.
    pub(super) fn record_result(&mut self, due_probe: &DueProbe, result: &ProbeResult, now: Timestamp) {
        let record = self.pods.get_mut(&due_probe.key).filter(|record| record.uid == due_probe.uid);
        if let Some(PodRecord { probing: Some(probing), clock, .. }) = record {
            probing.record_result(&due_probe.due, result, clock.read(now));
        }
    }

    /// Records a container exit or an eviction. The caller must then sync the pod.
    pub(super) fn record_termination(&mut self, key: &Key, termination: &Termination, now: Timestamp) {
        if let Some(PodRecord { probing: Some(probing), clock, .. }) = self.pods.get_mut(key) {
            let now = clock.read(now);
            match termination {
                Termination::Container { name, code } => probing.exited(name, *code, now),
                Termination::Evicted(message) => probing.evicted(message, now),
            }
        }
    }

    /// Forgets all pods.
    pub(super) fn clear(&mut self) {
        self.pods.clear();
        self.used_addresses.clear();
        self.load.fill(0);
    }

    /// Returns the index of the node with this name.
    pub(super) fn node_index(&self, node: &str) -> Option<usize> {
        self.simulated_nodes.iter().position(|simulated| simulated.name == node)
    }

    /// Returns the number of non-terminated pods on the node.
    pub(super) fn load(&self, node: usize) -> usize {
        self.load.get(node).copied().unwrap_or_default()
    }

    /// The pods on the node.
    pub(super) fn pods_on(&self, node: usize) -> Vec<Key> {
        let on_node = self.pods.iter().filter(|(_, record)| record.node == node);
        on_node.map(|(key, _)| key.clone()).collect()
    }

    pub(super) fn forget(&mut self, key: &Key) {
        let Some(record) = self.pods.remove(key) else { return };
        for address in record.addresses {
            self.used_addresses.remove(&address);
        }
        self.load[record.node] -= usize::from(record.active);
    }

    /// Syncs a pod on a node to its state at `now`. Returns the time of the next sync.
    pub(super) fn sync_pod(
        &mut self,
        key: &Key,
        pod: &Value,
        (node, readiness): (usize, Readiness),
        now: Timestamp,
    ) -> Result<Option<Instant>, PodRangeFull> {
        if self.pods.get(key).is_some_and(|record| record.uid != meta(pod, "uid") || record.node != node) {
            self.forget(key);
        }
        if !self.pods.contains_key(key) && !self.admit(key, pod, node, now) {
            return Err(PodRangeFull);
        }
        self.update_load(key, pod);
        let deleted = !meta(pod, "deletionTimestamp").is_empty();
        let should_sync = match readiness {
            Readiness::Ready | Readiness::Unreported => true,
            Readiness::NotReady => deleted,
            Readiness::Unknown => false,
        };
        if !should_sync || (has_terminated(pod) && !deleted) {
            return Ok(None);
        }
        match self.advance(key, pod, now) {
            Ok(next) => return Ok(self.next_sync(key, next)),
            Err(error) if error.code() == 404 => {}
            Err(error) => {
                tracing::warn!(namespace = %key.0, pod = %key.1, %error, "failed to update the status of a simulated pod");
            }
        }
        Ok(None)
    }

    /// Returns the time of the pod's next sync, or `None` if no sync is needed or a sync is already scheduled for that time.
    fn next_sync(&mut self, key: &Key, next: Option<Timestamp>) -> Option<Instant> {
        let record = self.pods.get_mut(key)?;
        if record.next_sync_at == next {
            return None;
        }
        record.next_sync_at = next;
        record.clock.instant_of(next?)
    }

    fn update_load(&mut self, key: &Key, pod: &Value) {
        let Some(record) = self.pods.get_mut(key) else { return };
        let active = !has_terminated(pod);
        self.load[record.node] += usize::from(active);
        self.load[record.node] -= usize::from(record.active);
        record.active = active;
    }

    /// Admits a pod with its existing addresses or with new ones. Returns `false` if the node has no address left.
    fn admit(&mut self, key: &Key, pod: &Value, node: usize, now: Timestamp) -> bool {
        let host_network = pod.pointer("/spec/hostNetwork").and_then(Value::as_bool).unwrap_or_default();
        let existing_addresses: Vec<IpAddr> = pod
            .pointer("/status/podIPs")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
            .filter_map(|entry| entry.get("ip")?.as_str()?.parse().ok())
            .collect();
        let started =
            pod.pointer("/status/startTime").and_then(Value::as_str).and_then(|time| time.parse().ok());
        let addresses = if host_network {
            self.simulated_nodes[node].addresses.clone()
        } else if existing_addresses.is_empty() {
            let new = self.simulated_nodes[node].pod_addresses(&self.used_addresses, self.next_offsets[node]);
            let Some((new, offset)) = new else { return false };
            self.next_offsets[node] = offset;
            new
        } else {
            existing_addresses
        };
        if !host_network {
            self.used_addresses.extend(&addresses);
        }
        let start: Timestamp = started.unwrap_or(now);
        let record = PodRecord {
            uid: meta(pod, "uid").to_owned(),
            node,
            addresses,
            start,
            clock: Clock::starting_at(start.max(now)),
            emitted: HashMap::new(),
            probing: self.runs_probes.then(|| ProbeTracker::of(pod)),
            next_sync_at: None,
            active: false,
        };
        self.pods.insert(key.clone(), record);
        true
    }

    /// Writes the pod's status and Events for `now`, and removes the pod if it was deleted and has terminated.
    /// Returns the time of the pod's next state change.
    fn advance(&mut self, key: &Key, pod: &Value, now: Timestamp) -> Result<Option<Timestamp>, ApiError> {
        let Some(record) = self.pods.get_mut(key) else { return Ok(None) };
        let now = record.clock.read(now);
        let simulated = &self.simulated_nodes[record.node];
        let addresses_and_start = (record.addresses.as_slice(), record.start);
        let mut pod_state =
            lifecycle::pod_state_at(pod, simulated, addresses_and_start, record.probing.as_ref(), now);
        if let Some(probing) = &mut record.probing {
            self.due_probes.extend(collect_due_probes(probing, (key, pod), &pod_state, now));
            pod_state.next = [pod_state.next, probing.next_due_at()].into_iter().flatten().min();
        }
        // A deleted pod that remains because of a finalizer must first get a status that shows its containers as terminated. A pod without
        // finalizers is removed without that status update.
        if pod_state.can_be_removed && meta_list(pod, "finalizers").is_empty() || has_terminated(pod) {
            if pod_state.can_be_removed {
                self.local.delete(PODS, (&key.0, &key.1), Some(0), Some(&record.uid))?;
            }
            return Ok(pod_state.next);
        }
        let subject = EventSubject { object: pod, component: "kubelet", host: &simulated.name };
        for event in &pod_state.pod_events {
            let count = record.emitted.entry(event.key.clone()).or_default();
            if event.count > *count {
                *count = event.count;
                emit_event(&self.local, &subject, event);
            }
        }
        if status_differs(pod, &pod_state) {
            let updated = self.local.update_status(PODS, (&key.0, &key.1), |pod| {
                if meta(pod, "uid") == record.uid {
                    merge_status(pod, &pod_state);
                }
            })?;
            if phase(pod) == "Pending" && phase(&updated) == "Running" {
                let text = "Started the pod's containers";
                events::emit_event(&self.local, &subject, ("Normal", "Started"), text, None);
            }
        }
        if pod_state.can_be_removed {
            self.local.delete(PODS, (&key.0, &key.1), Some(0), Some(&record.uid))?;
        }
        Ok(pod_state.next)
    }
}

/// Returns the probes of a pod that are due.
fn collect_due_probes(
    probing: &mut ProbeTracker,
    (key, pod): (&Key, &Value),
    pod_state: &PodState,
    now: Timestamp,
) -> Vec<DueProbe> {
    let deleted = !meta(pod, "deletionTimestamp").is_empty();
    probing.record_running(
        pod_state.running.iter().map(|(name, begun)| (name.as_str(), *begun)),
        deleted,
        now,
    );
    let spec = |name: &str| {
        let lists = ["/spec/containers", "/spec/initContainers"];
        let mut all = lists.iter().filter_map(|list| pod.pointer(list)?.as_array()).flatten();
        all.find(|container| container["name"] == name).cloned()
    };
    let due = probing.take_due(now).into_iter();
    let due_probes = due.filter_map(|due| {
        let container = spec(probing.container_name(due.container))?;
        let probe = container.get(ProbeKind::field(due.kind))?.clone();
        Some(DueProbe { key: key.clone(), uid: meta(pod, "uid").to_owned(), due, container, probe })
    });
    due_probes.collect()
}

fn emit_event(local: &Local, subject: &EventSubject<'_>, event: &PodEvent) {
    let repeated = RecurringEvent { path: event.path.clone(), key: &event.key, count: event.count };
    events::emit_event(local, subject, (event.kind, event.reason), &event.message, Some(repeated));
}

fn phase(pod: &Value) -> &str {
    pod.pointer("/status/phase").and_then(Value::as_str).unwrap_or_default()
}

fn has_terminated(pod: &Value) -> bool {
    matches!(phase(pod), "Failed" | "Succeeded")
}

fn status_differs(pod: &Value, pod_state: &PodState) -> bool {
    let mut new = pod.clone();
    merge_status(&mut new, pod_state);
    new != *pod
}

/// Merges the kubelet's part of the status into the pod. Conditions that other components wrote are kept. If a condition's status is
/// unchanged, its transition time is kept too.
fn merge_status(pod: &mut Value, pod_state: &PodState) {
    let Value::Object(fields) = &pod_state.status else { return };
    for (field, value) in fields {
        if field != "conditions" {
            pod["status"][field] = value.clone();
        }
    }
    let kubelet_conditions = pod_state.status["conditions"].as_array().cloned().unwrap_or_default();
    let mut all: Vec<Value> = pod["status"]["conditions"].as_array().cloned().unwrap_or_default();
    for mut condition in kubelet_conditions {
        match all.iter_mut().find(|existing| existing["type"] == condition["type"]) {
            Some(existing) => {
                if existing["status"] == condition["status"] {
                    condition["lastTransitionTime"] = existing["lastTransitionTime"].clone();
                }
                *existing = condition;
            }
            None => all.push(condition),
        }
    }
    // A pod that was created with `nodeName` never passed through a scheduler.
    if all.iter().all(|existing| existing["type"] != "PodScheduled") {
        all.push(json!({
            "type": "PodScheduled", "status": "True", "lastProbeTime": null,
            "lastTransitionTime": pod_state.status["startTime"],
        }));
    }
    pod["status"]["conditions"] = json!(all);
}
