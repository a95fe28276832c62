//! The log lines for the cluster IPs and node ports that a Service gets, releases or is denied, with the fields and rules of the webhook's.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Service;
use service_allocators::ServiceKey;
use service_allocators::pools::{Chooser, Pools, Value, values_of};

use crate::registry::error::ApiError;
use crate::registry::ledger_index::now;
use crate::registry::object::meta;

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
        tracing::info!(
            namespace = service.namespace(),
            service = service.name(),
            servicepool = pool.as_deref(),
            objects = object(*value),
            rule,
            "allocated {} {value}",
            noun(*value)
        );
    }
}

/// Logs one line for each value that a Service has released.
pub(super) fn log_releases(service: &serde_json::Value, values: &BTreeSet<Value>) {
    for value in values {
        tracing::info!(
            namespace = meta(service, "namespace"),
            service = meta(service, "name"),
            objects = object(*value),
            "released {} {value}",
            noun(*value)
        );
    }
}

/// Logs that the values of a Service could not be allocated. `requested` are those that the client specified.
pub(super) fn log_rejection(service: &Service, requested: &[Value], error: &ApiError) {
    let objects: Vec<String> = requested.iter().copied().map(object).collect();
    tracing::info!(
        namespace = service.metadata.namespace.as_deref(),
        service = service.metadata.name.as_deref(),
        objects = (!objects.is_empty()).then(|| objects.join(", ")),
        decision = error.to_string(),
        "rejected a Service"
    );
}

const fn noun(value: Value) -> &'static str {
    match value {
        Value::Address(_) => "cluster IP",
        Value::Port(_) => "node port",
    }
}

/// The name under which `logs --object` finds a value.
fn object(value: Value) -> String {
    match value {
        Value::Address(address) => format!("ipaddresses/{address}"),
        Value::Port(port) => format!("nodeports/{port}"),
    }
}
