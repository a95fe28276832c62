//! The method with which the planner used to give each revision of a Deployment its own slices.

use crate::keys;
use crate::verdict::EndpointRules;

impl EndpointRules<'_> {
    /// Whether the pod of this name belongs to a revision of a Deployment.
    #[must_use]
    #[deprecated(since = "0.8.0", note = "slices are no longer packed by revision")]
    pub fn has_revision(&self, pod: &str) -> bool {
        let cached = self.namespace.and_then(|namespace| namespace.pods.get(pod));
        cached.is_some_and(|(_, labels)| labels.get(keys::POD_TEMPLATE_HASH).is_some())
    }
}
