//! Services that lose every ready endpoint during an edit, even if a later step restores them.

use super::edit::Edit;
use crate::explain::Snapshot;
use crate::explain::code::Code;
use crate::explain::fix::Fix;
use crate::explain::related::{Key, ObjectId};
use crate::input::apply::ready_pods;

/// The Services that have ready pods before an edit.
pub(super) struct Serving(Vec<Key>);

impl Serving {
    /// Call before the edit. If it empties a node, reports the Services that have pods nowhere else: their
    /// replacements are ready at once here, but not in a cluster.
    pub(super) fn before(snapshot: &mut Snapshot, edit: &Edit) -> Self {
        let keys = snapshot.services.keys().filter(|key| !ready_pods(snapshot, key).is_empty());
        let keys: Vec<Key> = keys.cloned().collect();
        let (Edit::Drain(node) | Edit::NodeGone(node)) = edit else { return Self(keys) };
        for key in keys {
            if ready_pods(snapshot, &key).iter().all(|pod| pod.node.as_deref() == Some(node)) {
                let finding = Code::RemovesAllEndpoints.warning(format!(
                    "All ready pods are on node {node}. Without it, the Service has no ready endpoint until a replacement is ready."
                ));
                snapshot.related.report(ObjectId::service(&key), finding.with_fix(Fix::SpreadReplicas));
            }
        }
        Self(Vec::new())
    }

    /// Reports the Services that still select pods after the edit's last step, but have no ready ones.
    pub(super) fn after(self, snapshot: &mut Snapshot, step: &str) {
        for key in self.0 {
            let selects = snapshot.index.service(&key.0, &key.1).is_some_and(|service| service.has_slices());
            if selects && ready_pods(snapshot, &key).is_empty() {
                let message = format!("The Service has no ready endpoint after this step: {step}.");
                snapshot.related.report(ObjectId::service(&key), Code::RemovesAllEndpoints.warning(message));
            }
        }
    }
}
