//! Adds pods to a snapshot.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use memchr::memmem::Finder;
use serde::Deserialize;
use service_api::keys;
use service_client::objects::ObjectKind;
use service_client::objects::{
    ContainerPortWire, MetaWire, NodeWire, Pair, Pairs, PodSpecWire, PodWire, partial,
};
use service_client::text::{Labels, Text};
use service_endpoints::cache::PodUpdate;
use service_endpoints::cache::slice_set::SliceSet;
use service_endpoints::objects::{NamedPort, Pod};

use super::evidence::is_redacted;
use super::{Snapshot, Subject, read};
use crate::explain::details::PodDetail;
use crate::explain::profile::Profile;
use crate::explain::wire::PodDetailWire;

/// A ready pod is reported if one of its containers has restarted at least this many times.
const MANY_RESTARTS: usize = 5;

/// The profile of each workload. A profile describes listeners, probes and client settings. The key is the same for all replicas:
/// `(namespace, revision, None)` for a StatefulSet, and `(namespace, pod name prefix, labels)` for other pods.
pub(super) type Replicas = foldhash::HashMap<(Text, String, Option<Labels>), Arc<Profile>>;

#[derive(Deserialize)]
struct SpecOnly {
    #[serde(default)]
    spec: serde_json::Value,
}

/// Returns the highest restart count in a pod. It searches the JSON text, so that healthy pods need not be parsed a second time.
fn max_restart_count(json: &[u8]) -> usize {
    static FIELD: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(br#""restartCount":"#));
    let counts = FIELD.find_iter(json).filter_map(|at| {
        usize::deserialize(&mut serde_json::Deserializer::from_slice(&json[at + FIELD.needle().len()..])).ok()
    });
    counts.max().unwrap_or(0)
}

/// The pod without the fields that only explain why it is not ready.
fn without_details(json: &[u8]) -> Option<Vec<u8>> {
    let mut pod = service_client::objects::stored::parse(json).ok()?;
    for section in ["spec", "status"] {
        let Some(fields) = pod.get_mut(section).and_then(serde_json::Value::as_object_mut) else { continue };
        for field in
            ["restartPolicy", "readinessGates", "reason", "containerStatuses", "initContainerStatuses"]
        {
            fields.remove(field);
        }
    }
    serde_json::to_vec(&pod).ok()
}

fn container_ports(spec: &PodSpecWire) -> impl Iterator<Item = &ContainerPortWire> {
    let sidecars =
        spec.init_containers.iter().filter(|init| init.restart_policy.as_deref() == Some("Always"));
    spec.containers.iter().chain(sidecars).flat_map(|container| &container.ports)
}

/// The ports of a pod's regular containers, followed by the ports of its sidecars.
pub(crate) fn declared_ports(spec: &PodSpecWire) -> Vec<NamedPort> {
    let declared = |port: &ContainerPortWire| NamedPort {
        name: port.name.as_str().into(),
        protocol: port.protocol.as_deref().into(),
        number: port.container_port,
    };
    container_ports(spec).map(declared).collect()
}

impl Snapshot {
    /// Keeps pods out of the index until [`Self::settle`]. The index scans its pods for every new Service and Node, so
    /// a dump that lists pods first would take quadratic time.
    pub(crate) fn defer_pods(&mut self) {
        self.deferred.get_or_insert_default();
    }

    /// Adds a pod that `manifest` is expected to start, and returns the number of Services that select it.
    pub(crate) fn predict_pod(&mut self, wire: &PodWire, manifest: &Text) -> usize {
        let Some(pod_event) = self.index.apply_pod(wire) else { return 0 };
        self.mark_changed(&pod_event);
        self.keep_ports(wire, &pod_event.namespace, &pod_event.name);
        self.related.predicted_pods.insert((pod_event.namespace, pod_event.name), Arc::clone(manifest));
        pod_event.change.services.len()
    }

    /// Records that the manifests change every Service that selects the pod.
    pub(crate) fn mark_changed(&mut self, pod_event: &PodUpdate) {
        let services = pod_event.change.services.iter();
        self.related
            .changed
            .extend(services.map(|(name, _)| (pod_event.namespace.to_string(), name.to_string())));
    }

    /// Records all ports of a pod that has an unnamed port. Other pods need no entry, because the index already has the named ports.
    fn keep_ports(&mut self, wire: &PodWire, namespace: &Text, name: &Text) {
        let key = (Arc::clone(namespace), Arc::clone(name));
        if container_ports(&wire.spec).any(|port| port.name.is_empty()) {
            self.related.ports.insert(key, declared_ports(&wire.spec).into());
        } else {
            self.related.ports.remove(&key);
        }
    }

    /// Records a pod's profile and its restart count. The pod spec is parsed only for a workload's first replica, and the other replicas
    /// share that profile.
    fn keep_profile(&mut self, namespace: &Text, pod: &Pod, labels: &Labels, json: &[u8]) {
        let key = (Arc::clone(namespace), Arc::clone(&pod.name));
        let workload = match labels.get(keys::POD_NAME).and_then(|_| labels.get("controller-revision-hash")) {
            Some(revision) => (Arc::clone(namespace), revision.to_string(), None),
            None => (
                Arc::clone(namespace),
                pod.name.rsplit_once('-').map_or(&*pod.name, |(prefix, _)| prefix).to_owned(),
                Some(labels.clone()),
            ),
        };
        let profile = self.replicas.entry(workload).or_insert_with(|| {
            self.related.first_replicas.push(key.clone());
            Arc::new(read::<SpecOnly>(json).map_or_default(|pod| Profile::read(&pod.spec)))
        });
        if let count @ MANY_RESTARTS.. = max_restart_count(json)
            && pod.ready
        {
            self.related.restarts.insert(key.clone(), count);
        }
        self.related.profiles.insert(key, Arc::clone(profile));
    }

    /// Adds a pod to the snapshot. `json` is the whole pod, or `None` if only the pod's labels matter.
    fn insert_pod(&mut self, wire: &PodWire, json: Option<&[u8]>) {
        let (pod, labels) = Pod::read(wire, &mut self.index.shared);
        let namespace = self.index.shared.texts.text(&wire.metadata.namespace);
        self.has_redacted_pods |= is_redacted(&pod);
        self.keep_ports(wire, &namespace, &pod.name);
        if let Some(json) = json.filter(|_| !pod.finished && !pod.terminating) {
            self.keep_profile(&namespace, &pod, &labels, json);
        }
        if let Some(deferred) = &mut self.deferred {
            deferred.push((namespace, pod, labels));
        } else {
            self.index.namespaces.entry(namespace).or_default().pods.apply(pod, &labels);
        }
    }

    pub(super) fn add_pod(&mut self, json: &[u8]) -> Result<(), serde_json::Error> {
        // For pods in other namespaces only the labels are needed, and those are at the beginning of a large object.
        let decode = |json: &[u8]| match self.subject.namespace() {
            None => Ok((read(json)?, true)),
            Some(_) => partial::pod_if(json, |metadata| self.subject.is_in(&metadata.namespace)),
        };
        // Details that cannot be decoded, for example after manual edits, are ignored. That only makes the explanation less specific.
        let (wire, is_in_subject_namespace) = decode(json)
            .or_else(|error| without_details(json).and_then(|json| decode(&json).ok()).ok_or(error))?;
        if !is_in_subject_namespace {
            if self.subject.is_of_services() {
                self.insert_pod(&wire, None);
            }
            return Ok(());
        }
        self.insert_pod(&wire, Some(json));
        let ready = wire.status.conditions.iter().any(|c| c.r#type == "Ready" && c.status == "True");
        let is_subject = match &self.subject {
            Subject::Pod { name, .. } => *name == wire.metadata.name,
            Subject::Selected { kind: ObjectKind::Pods, selector, .. } => {
                selector.matches(&wire.metadata.labels.clone().into_map())
            }
            _ => false,
        };
        if !ready || is_subject {
            let key = (wire.metadata.namespace.clone(), wire.metadata.name.clone());
            if is_subject {
                self.record_history((&key.0, &key.1), "Pod", &key.1, json)?;
            }
            self.index.open_namespace(&key.0);
            self.index.apply_pod_details(&wire, &wire.details());
            self.pods.extend(read::<PodDetailWire>(json).map(|detail| (key, PodDetail::from(detail))));
        }
        Ok(())
    }

    /// Removes the messages about pods, for a user who is not allowed to see pod specs. Call this once all objects are added.
    ///
    /// The messages can reveal a pod spec: the kubelet quotes commands and their output, and admission quotes the values that it rejects.
    pub fn omit_pod_messages(&mut self) {
        for failure in self.related.templates.values_mut().filter_map(|template| template.failure.as_mut()) {
            "see its condition ReplicaFailure.".clone_into(failure);
        }
        for condition in self.pods.values_mut().flat_map(|pod| &mut pod.unmet_conditions) {
            condition.message = None;
        }
        for container in self.pods.values_mut().filter_map(|pod| pod.container.as_mut()) {
            container.message = None;
        }
        let explains_pods =
            matches!(self.subject, Subject::Pod { .. } | Subject::Selected { kind: ObjectKind::Pods, .. });
        let events = self.events.values_mut().flatten().filter(|_| explains_pods);
        let warnings =
            self.warnings.iter_mut().filter(|(id, _)| id.kind == "Pod").flat_map(|(_, events)| events);
        for event in events.chain(warnings).map(|event| &mut event.summary) {
            event.message = format!("{} (see kubectl describe pod)", event.reason);
        }
        for failure in self.probe_failures.values_mut().flatten() {
            failure.message = format!("{} (see kubectl describe pod)", failure.probe.summary());
        }
    }

    /// Quotes the Event of the probe for which the kubelet has, or probably has, killed a container of this pod. A deletion or a failed
    /// Node takes precedence as the cause.
    pub(in crate::explain) fn killing_probe(&self, namespace: &str, name: &str) -> Option<String> {
        let (cached, _) = self.index.namespace(namespace)?.pods.get(name)?;
        if cached.terminating || self.node_failure_of(&namespace.into(), cached).is_some() {
            return None;
        }
        let key = (namespace.to_owned(), name.to_owned());
        let (pod, failures) = (self.pods.get(&key)?, self.probe_failures.get(&key)?);
        pod.exits.iter().find_map(|exit| exit.cause(&pod.uid, failures, self.now))
    }

    /// Completes the index. Call this once all objects are added. If the Nodes were not read, every node named by a pod or slice is
    /// assumed to exist.
    pub fn settle(&mut self) {
        if !self.knows(ObjectKind::Nodes) {
            self.assume_nodes();
        }
        self.index.assume_nodes_of_slices();
        for (namespace, pod, labels) in self.deferred.take().into_iter().flatten() {
            self.index.namespaces.entry(namespace).or_default().pods.apply(pod, &labels);
        }
        self.find_silent_nodes();
    }

    fn assume_nodes(&mut self) {
        let mut nodes: BTreeMap<String, Option<String>> = BTreeMap::new();
        let deferred = self.deferred.iter().flatten();
        nodes.extend(deferred.filter_map(|(_, pod, _)| Some((pod.node.as_deref()?.to_owned(), None))));
        for in_namespace in self.index.namespaces.values() {
            for (_, pods) in in_namespace.pods.by_labels() {
                nodes.extend(pods.filter_map(|pod| Some((pod.node.as_deref()?.to_owned(), None))));
            }
        }
        for in_namespace in self.index.namespaces.values() {
            for slice in in_namespace.slices.values().flat_map(SliceSet::slices) {
                let placed =
                    slice.endpoints.iter().filter_map(|e| Some((e.node.as_deref()?, e.zone.as_deref()?)));
                nodes.extend(placed.map(|(node, zone)| (node.to_owned(), Some(zone.to_owned()))));
            }
        }
        for (name, zone) in nodes {
            let labels = Pairs(zone.map(|zone| Pair(keys::ZONE.to_owned(), zone)).into_iter().collect());
            let metadata = MetaWire { name, labels, ..MetaWire::default() };
            self.index.apply_node(&NodeWire { metadata, ..NodeWire::default() });
        }
    }
}
