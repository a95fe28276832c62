//! The annotation `require-pool`: whether it holds for a Service, and whether anything in the cluster enforces it.

use k8s_openapi::api::core::v1::Service;
use service_allocators::ServiceKey;
use service_allocators::pools::{Pools, REQUIRE_POOL, UnmetRequirement, is_system_service, required_pool};

use super::code::Code;
use super::finding::Finding;
use super::related::{Enforcer, Key};
use super::{Kind, Snapshot};

impl Snapshot {
    /// Records what enforces the annotation. Until then, it is assumed to be enforced.
    pub fn set_enforcer(&mut self, enforcer: Enforcer) {
        self.related.enforcer = Some(enforcer);
    }

    /// Why the annotation would keep a Service from getting values, if it is enforced and does not hold with these pools.
    pub(crate) fn unmet_requirement(
        &self,
        pools: &Pools,
        key: &Key,
        service: &Service,
    ) -> Option<UnmetRequirement> {
        let by_namespace = self.related.required_pools.get(&key.0).map(|required| &*required.pool);
        by_namespace.or(required_pool(service.metadata.annotations.as_ref()))?;
        let unmet =
            pools.check_required(service, self.labels_for_pools(&key.0).as_ref(), by_namespace).err()?;
        // The user may not be allowed to list the pools.
        let is_unknown = matches!(unmet, UnmetRequirement::Missing { .. })
            && self.is_from_server
            && !self.knows(Kind::ServicePool);
        (!is_unknown && self.unenforced_requirement(key).is_none()).then_some(unmet)
    }

    /// The finding for an annotated object, if nothing enforces the annotation. The key of a Namespace is its name and an empty string.
    pub(crate) fn unenforced_requirement(&self, (namespace, name): &Key) -> Option<Finding> {
        let cause = match &self.related.enforcer {
            _ if is_system_service(&ServiceKey::new(&**namespace, &**name)) => "system Services are exempt",
            Some(Enforcer::Nothing) => "the cluster has no webhook of release 0.11.0 or later",
            Some(Enforcer::Webhook { namespace: own }) if own == namespace => {
                "the webhook's own namespace is exempt"
            }
            Some(Enforcer::Webhook { .. } | Enforcer::Lab) | None => return None,
        };
        Some(
            Code::RequiredPoolNotEnforced
                .warning(format!("Nothing enforces the annotation {REQUIRE_POOL}, because {cause}.")),
        )
    }
}
