//! Simulates the eviction and rescheduling of pods when nodes are drained, lost or added.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use service_client::text::{Labels, Text};
use service_endpoints::cache::PodUpdate;
use service_endpoints::objects::Pod;

use crate::explain::Snapshot;
use crate::explain::code::Code;
use crate::explain::fix::Fix;
use crate::explain::related::ObjectId;
use crate::input::apply::{ready_pods, schedulable_nodes};
use crate::input::workload::pod_address;

/// Replacement pods are numbered from this offset, and `pod_address` derives a pod's address from its number. The offset is high, so that
/// these addresses do not collide with the addresses of the pods that are simulated for manifests.
const FIRST_ADDRESS: usize = 1 << 21;

/// A pod's namespace and name.
type PodKey = (Text, Text);
type Pods = BTreeMap<PodKey, (Pod, Labels)>;

/// Simulates the scheduler and the workload controllers. A replacement pod keeps the name of the pod that it replaces.
#[derive(Debug, Default)]
pub(super) struct Scheduler {
    /// The controller of each stored pod, as `Kind name`.
    pub(super) owners: BTreeMap<PodKey, Text>,
    pub(super) drained: BTreeSet<Text>,
    pending: Pods,
    started: usize,
}

impl Scheduler {
    /// The kind and name of a pod's controller. The kind is `Pod` if the pod has no controller.
    fn owner<'a>(&'a self, snapshot: &'a Snapshot, key: &PodKey) -> (&'a str, &'a str) {
        let owner = snapshot.related.predicted_pods.get(key).or_else(|| self.owners.get(key));
        owner.and_then(|owner| owner.split_once(' ')).unwrap_or(("Pod", ""))
    }

    /// Evicts pods from a drained or lost node by marking them as terminating. Returns copies of those pods as templates for their
    /// replacements.
    pub(super) fn evict(&self, snapshot: &mut Snapshot, node: &str, is_lost: bool) -> Pods {
        let is_healthy = snapshot.index.nodes.get(node).is_some_and(|node| node.ready);
        let mut evicted = matching_pods(snapshot, |key, pod| {
            // A Node owns its static pods.
            pod.node.as_deref() == Some(node)
                && (is_lost || !matches!(self.owner(snapshot, key).0, "DaemonSet" | "Node"))
        });
        report_outages(snapshot, node, &evicted);
        for ((namespace, _), (pod, labels)) in &mut evicted {
            store_pod(snapshot, namespace, Pod { terminating: true, ..pod.clone() }, labels);
            // The replacement becomes ready, unless the pod was failing on a healthy node. Such a pod would fail on the next node too.
            pod.ready |= !is_healthy || pod.terminating;
        }
        evicted
    }

    /// Deletes pods, and schedules the replacements that their controllers would create.
    pub(super) fn replace(&mut self, snapshot: &mut Snapshot, evicted: Pods) {
        for (key, (pod, labels)) in evicted {
            snapshot.index.delete_pod(&key.0, &key.1);
            let is_replaced = match self.owner(snapshot, &key).0 {
                "Pod" | "DaemonSet" | "Node" => false,
                "StatefulSet" => true,
                _ => !pod.terminating && !pod.finished,
            };
            if is_replaced {
                let mut unscheduled = Pod { node: None, ready: false, ..pod.clone() };
                unscheduled.ips.clear();
                store_pod(snapshot, &key.0, unscheduled, &labels);
                self.pending.insert(key, (pod, labels));
            }
        }
        self.schedule(snapshot);
    }

    /// Starts a pod of each DaemonSet on each new node, and then schedules the pending pods.
    pub(super) fn start_pods_on_new_nodes(&mut self, snapshot: &mut Snapshot, nodes: &[Text]) {
        let daemons =
            matching_pods(snapshot, |key, pod| pod.ready && self.owner(snapshot, key).0 == "DaemonSet");
        let by_daemon_set: BTreeMap<_, _> = daemons
            .iter()
            .map(|(key, pod)| ((&key.0, self.owner(snapshot, key).1.to_owned()), pod))
            .collect();
        for ((namespace, set), (template, labels)) in by_daemon_set {
            let ports: Arc<[_]> = snapshot.ports_of(namespace, template).into();
            for node in nodes {
                let key = snapshot.index.names(namespace, &format!("{set}-{node}"));
                store_pod(snapshot, namespace, self.start(template, &key.1, node), labels);
                snapshot.related.ports.insert(key.clone(), Arc::clone(&ports));
                self.owners.insert(key, format!("DaemonSet {set}").into());
            }
        }
        self.schedule(snapshot);
    }

    /// Starts the pending pods on the schedulable nodes, round-robin.
    fn schedule(&mut self, snapshot: &mut Snapshot) {
        let mut nodes = schedulable_nodes(snapshot);
        nodes.retain(|node| !self.drained.contains(node));
        for node in nodes.iter().cycle() {
            let Some(((namespace, name), (pod, labels))) = self.pending.pop_first() else { break };
            store_pod(snapshot, &namespace, self.start(&pod, &name, node), &labels);
        }
    }

    fn start(&mut self, template: &Pod, name: &Text, node: &Text) -> Pod {
        self.started += 1;
        let number = FIRST_ADDRESS + self.started;
        Pod {
            name: Arc::clone(name),
            uid: format!("sim-pod-{number}").as_str().into(),
            node: Some(Arc::clone(node)),
            ips: template
                .ips
                .iter()
                .map(|ip| pod_address(number, ip.is_ipv6() == Some(true)).into())
                .collect(),
            terminating: false,
            ..template.clone()
        }
    }
}

fn matching_pods(snapshot: &Snapshot, matches: impl Fn(&PodKey, &Pod) -> bool) -> Pods {
    let mut found = Pods::new();
    for (namespace, objects) in &snapshot.index.namespaces {
        for (pod, labels) in objects.pods.names().filter_map(|name| objects.pods.get(name)) {
            let key = (Arc::clone(namespace), Arc::clone(&pod.name));
            if matches(&key, pod) {
                found.insert(key, (Pod::clone(pod), labels.clone()));
            }
        }
    }
    found
}

fn store_pod(snapshot: &mut Snapshot, namespace: &Text, pod: Pod, labels: &Labels) {
    let name = Arc::clone(&pod.name);
    let change = snapshot.index.namespaces.entry(Arc::clone(namespace)).or_default().pods.apply(pod, labels);
    snapshot.mark_changed(&PodUpdate { namespace: Arc::clone(namespace), name, change });
}

/// Reports the Services whose ready pods are all evicted. In the simulation a replacement is ready immediately, but in a real cluster there
/// would be an outage.
fn report_outages(snapshot: &mut Snapshot, node: &str, evicted: &Pods) {
    for key in snapshot.services.keys() {
        let ready = ready_pods(snapshot, key);
        let is_evicted =
            |pod: &&Arc<Pod>| evicted.contains_key(&(key.0.as_str().into(), Arc::clone(&pod.name)));
        if !ready.is_empty() && ready.iter().all(is_evicted) {
            let finding = Code::RemovesAllEndpoints.warning(format!(
                "All ready pods are on node {node}. Without that node, the Service has no ready endpoint until a replacement is ready."
            ));
            snapshot.related.report(ObjectId::service(key), finding.with_fix(Fix::SpreadReplicas));
        }
    }
}
