//! The log lines for the cluster IPs and node ports that a Service gets, with the fields and rules of the webhook's.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;
use service_allocators::ServiceKey;
use service_allocators::pools::{Chooser, Pools, Value, values_of};

use crate::registry::ledger_index::now;

/// One value that a request allocates.
pub(super) struct Allocated {
    service: ServiceKey,
    value: Value,
    pool: Option<String>,
    rule: &'static str,
}

/// The values that `new` has and `old` did not. `requested` are those that the client specified.
pub(super) fn allocations(
    pools: &Pools,
    new: &Service,
    old: Option<&Service>,
    requested: &[Value],
    namespace_labels: &BTreeMap<String, String>,
) -> Vec<Allocated> {
    let metadata = &new.metadata;
    let service = ServiceKey::new(
        metadata.namespace.as_deref().unwrap_or_default(),
        metadata.name.as_deref().unwrap_or_default(),
    );
    let held = old.map(values_of).unwrap_or_default();
    let membership = Chooser::new(pools, new, namespace_labels, now(), &mut rand::rng()).membership();
    let allocated = |value: Value| {
        let pool = pools.pool_of(value);
        let own_pool = membership.pool(value.kind());
        let rule = if requested.contains(&value) {
            "Requested"
        } else if pools.reserved_for(value) == Some(&service) {
            "Reservation"
        } else if pools.last_owner(value) == Some(&service) {
            "CoolDown"
        } else if pools.names().any(|(id, name)| Some(id) == own_pool && Some(name) == pool) {
            "Pool"
        } else if own_pool.is_some() {
            "PoolFallback"
        } else {
            "SharedRange"
        };
        Allocated { service: service.clone(), value, pool: pool.map(str::to_owned), rule }
    };
    values_of(new).into_iter().filter(|value| !held.contains(value)).map(allocated).collect()
}

/// Logs one line for each value.
pub(super) fn log(allocations: &[Allocated]) {
    for Allocated { service, value, pool, rule } in allocations {
        let (what, resource) = match value {
            Value::Address(_) => ("cluster IP", "ipaddresses"),
            Value::Port(_) => ("node port", "nodeports"),
        };
        tracing::info!(
            namespace = service.namespace(),
            service = service.name(),
            servicepool = pool.as_deref(),
            objects = format!("{resource}/{value}"),
            rule,
            "allocated {what} {value}"
        );
    }
}
