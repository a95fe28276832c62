//! The annotation that makes a Service wait for its pool.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;
use service_api::names::dns_subdomain;

use super::Policy;
use crate::ServiceKey;

/// On a Namespace or a Service, names a ServicePool that must exist and apply to the Service before the Service gets a value.
pub const REQUIRE_POOL: &str = "service-control-plane.io/require-pool";

/// A message quotes at most this many characters of an invalid annotation.
const MAX_QUOTED: usize = 64;
const ORDER_ADVICE: &str = "Flux and Helm stop at the first error, so they need the pool in an earlier step";

/// Why [`REQUIRE_POOL`] keeps a Service from getting values. `on` is the kind of the object that has the annotation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages describe the fields")]
pub enum UnmetRequirement {
    /// The annotation is empty, or cannot be the name of a pool.
    #[error(
        "the {on}'s annotation {REQUIRE_POOL} must be the name of a ServicePool, but is {text:?}; correct or remove it"
    )]
    Invalid { on: &'static str, text: String },
    /// No pool has that name.
    #[error(
        "the {on}'s annotation {REQUIRE_POOL} requires ServicePool {pool}, which does not exist; create the pool and apply the Service \
         again ({ORDER_ADVICE})"
    )]
    Missing { on: &'static str, pool: String },
    /// The pool does not select the Service.
    #[error(
        "the {on}'s annotation {REQUIRE_POOL} requires ServicePool {pool}, which does not select this Service; correct the labels or the \
         pool's selectors, and apply the Service again ({ORDER_ADVICE})"
    )]
    NotSelected { on: &'static str, pool: String },
    /// The pool only reserves, and has no reservation that the Service could use.
    #[error(
        "the {on}'s annotation {REQUIRE_POOL} requires ServicePool {pool}, which has no usable reservation for this Service; add or correct one, and \
         apply the Service again ({ORDER_ADVICE})"
    )]
    NotReserved { on: &'static str, pool: String },
}

/// The value of [`REQUIRE_POOL`] in an object's annotations.
pub fn required_pool(annotations: Option<&BTreeMap<String, String>>) -> Option<&str> {
    annotations?.get(REQUIRE_POOL).map(String::as_str)
}

impl Policy<'_> {
    /// Checks the annotation [`REQUIRE_POOL`] of a Service, and that of its namespace, which is `by_namespace`. If the namespace's labels
    /// are unknown, a pool with ranges only has to exist.
    ///
    /// # Errors
    /// If either annotation is invalid, or its pool is missing or does not apply to the Service.
    pub(crate) fn check_required(
        &self,
        service: &Service,
        namespace_labels: Option<&BTreeMap<String, String>>,
        by_namespace: Option<&str>,
    ) -> Result<(), UnmetRequirement> {
        let no_labels = BTreeMap::new();
        let labels = service.metadata.labels.as_ref().unwrap_or(&no_labels);
        let by_service = required_pool(service.metadata.annotations.as_ref());
        for (on, name) in [("Namespace", by_namespace), ("Service", by_service)] {
            let Some(name) = name else { continue };
            if !dns_subdomain(name).is_empty() {
                return Err(UnmetRequirement::Invalid { on, text: name.chars().take(MAX_QUOTED).collect() });
            }
            let id = self
                .pools
                .id_of(name)
                .ok_or_else(|| UnmetRequirement::Missing { on, pool: name.to_owned() })?;
            if self.pools.definition(id).purpose.only_reserves() {
                let key = ServiceKey::of(service);
                if !self.pools.reserved_in(id, &key, self.now).any(|value| self.ledger.is_usable(value)) {
                    return Err(UnmetRequirement::NotReserved { on, pool: name.to_owned() });
                }
            } else if namespace_labels
                .is_some_and(|namespace| !self.pools.definition(id).selects(labels, namespace))
            {
                return Err(UnmetRequirement::NotSelected { on, pool: name.to_owned() });
            }
        }
        Ok(())
    }
}
