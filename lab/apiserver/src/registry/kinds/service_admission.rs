//! Admits a Service by the rules of `service_allocators`, and gives a refusal the form of kube-apiserver's errors. The lab stands for that
//! server and the webhook together.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;
use service_allocators::admission::{self, Admitted, Choose, Enforcer, Refusal, Request};
use service_allocators::plan::PriorAllocations;
use service_allocators::pools::{Hints, REQUIRE_POOL, Value};
use service_api::errors::{FieldError, invalid};
use service_api::service::{self, cluster_ips, ports, spec_of};
use service_api::status;

use super::deferred;
use crate::registry::error::ApiError;
use crate::registry::ledger_index::{ServiceIndex, now};
use crate::registry::object;
use crate::store::Stored;

pub(super) fn labels(namespace: Option<&Stored>) -> BTreeMap<String, String> {
    let labels = namespace.into_iter().flat_map(|namespace| namespace.labels.iter());
    labels.map(|(key, value)| (key.to_string(), value.to_string())).collect()
}

pub(super) fn admit(
    services: &ServiceIndex,
    namespace: Option<&Stored>,
    (new, old): (&Service, Option<&Service>),
    choose: Choose<'_>,
) -> Result<Admitted, Refusal> {
    let body = namespace.map_or_default(|namespace| object::parse(&namespace.body));
    let request = Request {
        tracker: &services.live,
        enforcer: &Enforcer::Server,
        new,
        old,
        namespace_labels: Some(&labels(namespace)),
        required_pool: body["metadata"]["annotations"][REQUIRE_POOL].as_str(),
        now: now(),
    };
    admission::admit(&request, choose, &mut services.random.clone())
}

/// Chooses the values that a stored Service lacks, as the allocation controller would.
pub(crate) fn choose_missing(
    services: &ServiceIndex,
    namespace: Option<&Stored>,
    service: &Service,
) -> Result<Admitted, Refusal> {
    let choose = Choose::Missing { reusable: &PriorAllocations::default(), hints: &Hints::default() };
    admit(services, namespace, (service, Some(service)), choose)
}

/// The error for a refused request. If no value is free and the Service is also invalid, the validation errors are reported, because the
/// user can correct them.
pub(super) fn error(refusal: Refusal, new: &Service, old: Option<&Service>) -> ApiError {
    let (name, new) =
        (new.metadata.name.as_deref().unwrap_or_default(), admission::prepared(new, old, false));
    let mistakes = deferred::ignore_missing_values(
        old.map_or_else(|| service::validate_create(&new), |old| service::validate_update(&new, old)),
    );
    let errors = match refusal {
        Refusal::Invalid(errors) => errors,
        Refusal::NoFreeValue { message, .. } if mistakes.is_empty() => return ApiError::internal(&message),
        Refusal::NoFreeValue { .. } => mistakes,
        // A change of an immutable field never reaches the webhook.
        Refusal::Forbidden(_) if old.is_some() && !mistakes.is_empty() => mistakes,
        refusal => match refusal.value() {
            Some(value) => vec![invalid_value(&new, value, refusal.to_string())].into(),
            None => return status::forbidden("", "services", name, &refusal.to_string()).into(),
        },
    };
    status::invalid("", "Service", name, errors).into()
}

/// The error for the field that requests `value`.
fn invalid_value(service: &Service, value: Value, detail: String) -> FieldError {
    let spec = spec_of(service);
    let Value::Port(port) = value else {
        return invalid(
            "spec.clusterIPs",
            cluster_ips(spec),
            format!("failed to allocate IP {value}: {detail}"),
        );
    };
    let index = ports(spec).iter().position(|entry| entry.node_port == Some(port.into()));
    let field = index.map_or_else(
        || "spec.healthCheckNodePort".to_owned(),
        |index| format!("spec.ports[{index}].nodePort"),
    );
    invalid(field, i32::from(port), detail)
}
