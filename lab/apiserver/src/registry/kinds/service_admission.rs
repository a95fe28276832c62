//! Two things that the webhook adds to a request for a Service: the check of the annotation `require-pool`, and the warning about who has
//! a requested value.

use k8s_openapi::api::core::v1::Service;
use service_allocators::ServiceKey;
use service_allocators::pools::{
    Pools, REQUIRE_POOL, UnmetRequirement, Value, is_system_service, taken_warning, values_of,
};
use service_api::status;

use crate::registry::error::ApiError;
use crate::registry::strategy::Context;
use crate::registry::{Tx, object};
use crate::store::Stored;

fn key_of(service: &Service) -> ServiceKey {
    let metadata = &service.metadata;
    ServiceKey::new(
        metadata.namespace.as_deref().unwrap_or_default(),
        metadata.name.as_deref().unwrap_or_default(),
    )
}

fn unmet_requirement(
    pools: &Pools,
    service: &Service,
    namespace: Option<&Stored>,
) -> Option<UnmetRequirement> {
    let labels = namespace.into_iter().flat_map(|namespace| namespace.labels.iter());
    let labels = labels.map(|(key, value)| (key.to_string(), value.to_string())).collect();
    let namespace = namespace.map_or_default(|namespace| object::parse(&namespace.body));
    pools
        .check_required(service, Some(&labels), namespace["metadata"]["annotations"][REQUIRE_POOL].as_str())
        .err()
}

/// Whether the annotation `require-pool` keeps a pending Service from getting its values.
pub(crate) fn waits_for_pool(pools: &Pools, service: &Service, namespace: Option<&Stored>) -> bool {
    !is_system_service(&key_of(service)) && unmet_requirement(pools, service, namespace).is_some()
}

/// Rejects a request that has added a value to `new`, unless the annotations `require-pool` hold. For a system Service, returns a warning
/// instead.
pub(super) fn check_required_pool(
    new: &Service,
    old: Option<&Service>,
    tx: &Tx<'_>,
    ctx: &Context<'_>,
) -> Result<Option<String>, ApiError> {
    let (key, held) = (key_of(new), old.map_or_default(values_of));
    if values_of(new).iter().all(|value| held.contains(value)) {
        return Ok(None);
    }
    let namespace = ctx.registry.id("", "namespaces").and_then(|id| tx.get(id, "", key.namespace()));
    match unmet_requirement(&tx.index().services.live.pools, new, namespace.map(AsRef::as_ref)) {
        Some(unmet) if !is_system_service(&key) => {
            Err(status::forbidden("", "services", key.name(), &unmet.to_string()).into())
        }
        unmet => Ok(unmet.map(|unmet| unmet.to_string())),
    }
}

/// If the request failed because a value is taken, adds a warning for each of the `requested` values that another object has.
pub(super) fn name_holders(
    error: &mut ApiError,
    service: &Service,
    requested: &[Value],
    tx: &Tx<'_>,
    ctx: &Context<'_>,
) {
    if !error.to_string().contains("already allocated") {
        return;
    }
    let (key, live) = (key_of(service), &tx.index().services.live);
    let is_service = |holder: &&ServiceKey| {
        ctx.registry
            .id("", "services")
            .is_some_and(|id| tx.get(id, holder.namespace(), holder.name()).is_some())
    };
    for value in requested.iter().filter(|value| live.ledger.contains(**value)) {
        let holders = live.holders_of(*value);
        if !holders.contains(&key) {
            error.warnings.push(taken_warning(*value, key.namespace(), holders.iter().find(is_service)));
        }
    }
}
