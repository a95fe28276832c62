//! An application: the replicas of one workload, represented by one of its pods.

use std::sync::Arc;

use service_client::text::{Labels, Text};
use service_endpoints::objects::{Pod, ServicePort};

use crate::explain::profile::{Configuration, Container, Profile};
use crate::explain::related::ObjectId;
use crate::explain::snapshot::Snapshot;

#[derive(Clone, Copy)]
pub(super) struct Application<'s> {
    snapshot: &'s Snapshot,
    pub(crate) namespace: &'s Text,
    pub(crate) pod: &'s Pod,
    pub(crate) labels: &'s Labels,
    pub(crate) profile: &'s Profile,
}

impl<'s> Application<'s> {
    /// Returns the application that a pod belongs to. Returns `None` if the pod is unknown, finished or terminating.
    pub(super) fn of(snapshot: &'s Snapshot, namespace: &Text, pod: &Text) -> Option<Self> {
        let ((namespace, _), profile) =
            snapshot.related.profiles.get_key_value(&(Arc::clone(namespace), Arc::clone(pod)))?;
        let (pod, labels) = snapshot.index.namespace(namespace)?.pods.get(pod)?;
        (!pod.finished && !pod.terminating).then_some(Self { snapshot, namespace, pod, labels, profile })
    }

    pub(super) fn all(snapshot: &'s Snapshot) -> Vec<Self> {
        snapshot
            .related
            .first_replicas
            .iter()
            .filter_map(|(namespace, pod)| Self::of(snapshot, namespace, pod))
            .collect()
    }

    /// The name to use in messages, such as `pod web-1`. A predicted pod does not exist yet, but is derived from a manifest. Such a pod is
    /// described by the kind and name of its manifest.
    pub(super) fn name(&self) -> String {
        self.snapshot
            .related
            .unambiguous_name(self.namespace, &self.snapshot.describe_pod(self.namespace, self.pod))
    }

    /// Identifies the manifest that the pod is predicted from, or the pod itself if it is not predicted.
    pub(super) fn id(&self) -> ObjectId {
        let of_manifest = self.manifest().map(|manifest| ObjectId::described(self.namespace, manifest));
        of_manifest.unwrap_or_else(|| ObjectId::new("Pod", self.namespace, &self.pod.name))
    }

    fn manifest(&self) -> Option<&'s Text> {
        self.snapshot.related.predicted_pods.get(&(Arc::clone(self.namespace), Arc::clone(&self.pod.name)))
    }

    /// The name of the workload, or the name of the pod if the pod belongs to no workload.
    pub(super) fn workload(&self) -> &'s str {
        if let Some((_, name)) = self.manifest().and_then(|manifest| manifest.split_once(' ')) {
            return name;
        }
        let has = |label: &str| self.labels.get(label).is_some();
        let suffixes =
            if has("pod-template-hash") { 2 } else { usize::from(has("controller-revision-hash")) };
        self.pod.name.rsplitn(suffixes + 1, '-').last().unwrap_or_default()
    }

    pub(super) fn is_predicted(&self) -> bool {
        self.manifest().is_some()
    }

    pub(super) fn is_proven_ready(&self) -> bool {
        self.pod.ready && !self.is_predicted()
    }

    pub(super) fn is_job(&self) -> bool {
        self.labels.get("job-name").is_some()
            || self.manifest().is_some_and(|manifest| manifest.starts_with("CronJob "))
    }

    /// The port of the pod to which a Service port forwards traffic.
    pub(super) fn target(&self, port: &ServicePort) -> Option<u16> {
        u16::try_from(port.target_number(&self.pod.named_ports)?).ok()
    }

    pub(super) fn configuration(&self, container: &'s Container) -> Configuration<'s> {
        container.configuration(self.namespace, &self.snapshot.related.config_maps)
    }
}
