//! Logs each allocation, release and rejection of a Service's values. The log fields are the same as in the admission webhook's log.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Service;
use service_allocators::admission::Admitted;
use service_allocators::pools::{self, Value, fields_of, object_name};
use service_allocators::{AllocationTracker, ServiceKey};

use super::service_admission::labels;
use super::typed;
use crate::registry::error::ApiError;
use crate::registry::ledger_index::now;
use crate::registry::object::meta;
use crate::store::Stored;

/// One value that a request allocates.
pub(super) struct Allocated {
    service: ServiceKey,
    /// The pool that contains the value.
    pool: Option<String>,
    description: pools::Allocated,
}

/// Describes the values that a Service gains. `requested` lists the values that the client specified.
pub(super) fn allocations(
    tracker: &AllocationTracker,
    admitted: &Admitted,
    requested: &[Value],
    namespace: Option<&Stored>,
) -> Vec<Allocated> {
    let service = ServiceKey::of(&admitted.service);
    let with_context = |description: pools::Allocated| Allocated {
        service: service.clone(),
        pool: tracker.pools.pool_of(description.subject.value).map(str::to_owned),
        description,
    };
    let described =
        tracker.policy(now()).describe(&admitted.service, &labels(namespace), &admitted.added, requested);
    described.into_iter().map(with_context).collect()
}

/// Logs one line for each value.
pub(super) fn log(allocations: &[Allocated]) {
    for Allocated { service, pool, description } in allocations {
        tracing::info!(
            namespace = service.namespace(),
            service = service.name(),
            servicepool = pool.as_deref(),
            objects = object_name(description.subject.value),
            rule = description.reason.rule(),
            "{description}"
        );
    }
}

/// Logs one line for each value that a Service has released. `service` is the version that still had the values.
pub(super) fn log_releases(service: &serde_json::Value, values: &BTreeSet<Value>) {
    if values.is_empty() {
        return;
    }
    // Decoding is not expected to fail, because the allocator has already decoded this object to find the values.
    let Ok(decoded) = typed::read::<Service>(service) else { return };
    for released in fields_of(&decoded).iter().filter(|field| values.contains(&field.value)) {
        tracing::info!(
            namespace = meta(service, "namespace"),
            service = meta(service, "name"),
            objects = object_name(released.value),
            "released {released}"
        );
    }
}

/// Logs that the values of a Service could not be allocated. `requested` lists the values that the client specified.
pub(super) fn log_rejection(service: &Service, requested: &[Value], error: &ApiError) {
    let objects: Vec<String> = requested.iter().copied().map(object_name).collect();
    tracing::info!(
        namespace = service.metadata.namespace.as_deref(),
        service = service.metadata.name.as_deref(),
        objects = (!objects.is_empty()).then(|| objects.join(", ")),
        decision = error.to_string(),
        "{}",
        service_api::log_messages::SERVICE_REJECTED
    );
}
