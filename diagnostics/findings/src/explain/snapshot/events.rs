//! Matches Events with objects. A name outlives its object, so the Events of a predecessor are left out, as `kubectl describe` does.

use k8s_openapi::jiff::Timestamp;
use service_client::text::Uid;

use super::{HistoryKey, Snapshot};
use crate::explain::related::ObjectId;
use crate::explain::report::EventSummary;
use crate::words::age;

/// An Event, with the kind and the UID of its object.
#[derive(Clone, Debug)]
pub(super) struct ObjectEvent {
    pub(super) kind: String,
    pub(super) uid: Uid,
    /// The part of the object that the Event is about, such as a container.
    pub(super) field_path: String,
    pub(super) summary: EventSummary,
}

impl Snapshot {
    /// The Events of the subject with this namespace and name.
    pub(in crate::explain) fn events_of(&self, key: &HistoryKey) -> Vec<EventSummary> {
        let events = self.events.get(key).into_iter().flatten();
        events.filter(|event| self.is_current(key, event)).map(|event| event.summary.clone()).collect()
    }

    /// The latest warning Event of a workload, or of a Service or its Endpoints.
    pub(in crate::explain) fn last_warning(&self, id: &ObjectId) -> Option<&EventSummary> {
        self.warnings_of(id).map(|event| &event.summary).max_by_key(|event| &event.time)
    }

    /// The latest warning Event of an unready pod, among those that add to its status and do not contradict it.
    pub(in crate::explain) fn last_pod_warning(&self, id: &ObjectId) -> Option<&EventSummary> {
        let pod = self.pods.get(&id.key).filter(|pod| !pod.has_ready_containers && !pod.waits_for_gate())?;
        self.warnings_of(id)
            .filter(|event| !pod.is_ready_at(&event.field_path))
            .map(|event| &event.summary)
            .filter(|event| pod.may_suffer_from(&event.reason))
            .max_by_key(|event| &event.time)
    }

    fn warnings_of(&self, id: &ObjectId) -> impl Iterator<Item = &ObjectEvent> {
        let events = self.warnings.get(id).into_iter().flatten();
        events.filter(|event| self.is_current(&id.key, event))
    }

    /// The age of an Event, as in ` (3 min ago)`. It is empty if the Event has no time.
    pub(in crate::explain) fn age_of(&self, event: &EventSummary) -> String {
        age(event.time.parse().ok().map(Timestamp::as_second), self.now)
            .map_or_default(|age| format!(" ({age})"))
    }

    /// Whether the Event is about the object that has this name now. That is assumed if either UID is unknown.
    fn is_current(&self, key: &HistoryKey, event: &ObjectEvent) -> bool {
        let uid = match event.kind.as_str() {
            "Service" => {
                self.services.get(key).and_then(|service| service.metadata.uid.as_deref()).map(Uid::from)
            }
            "Endpoints" => self
                .index
                .namespace(&key.0)
                .and_then(|all| Some(all.endpoints.get(key.1.as_str())?.uid.clone())),
            // The kubelet identifies a static pod by a hash of 32 digits, instead of by the UID of its mirror pod.
            "Pod" if matches!(&event.uid, Uid::Other(hash) if hash.len() == 32) => None,
            "Pod" => self.pods.get(key).map(|pod| pod.uid.as_str().into()),
            kind @ ("Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet") => {
                let template = self.related.templates.get(&ObjectId::new(kind, &key.0, &key.1));
                template.and_then(|template| template.uid.as_deref()).map(Uid::from)
            }
            kind => self
                .histories
                .get(&(key.clone(), format!("{kind} {}", key.1)))
                .map(|history| history.uid.as_str().into()),
        };
        uid.is_none_or(|uid| uid == event.uid || uid == Uid::Absent || event.uid == Uid::Absent)
    }
}
