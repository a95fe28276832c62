//! Validates Services when the server runs with `--allocation=reconcile`. In that mode, a controller allocates a Service's values after the
//! Service is stored.
//!
//! The usual validation expects a Service to have all of its cluster IPs and node ports. A Service is pending while it still lacks
//! some of them. These functions adapt the validation to pending Services, so that a request gets the same response whether or not
//! the controller has already run.

use k8s_openapi::api::core::v1::Service;
use service_api::errors::{ErrorKind, FieldError, FieldErrors};
use service_api::service::{self, families, is_headless, needs_cluster_ip, spec_of, stored_cluster_ips};

/// The fields that allocation fills in.
const ALLOCATED_FIELDS: [&str; 3] = ["spec.clusterIP", "spec.clusterIPs", "spec.healthCheckNodePort"];

/// Returns the validation errors of a new Service.
pub(super) fn validate_create(new: &Service) -> FieldErrors {
    ignore_missing_values(service::validate_create(new))
}

/// Returns the validation errors of an update.
pub(super) fn validate_update(new: &Service, old: &Service) -> FieldErrors {
    ignore_missing_values(service::validate_update(new, &as_if_allocated(old, new)))
}

/// Drops the `Required` errors of fields that the controller fills in later.
pub(super) fn ignore_missing_values(errors: FieldErrors) -> FieldErrors {
    let is_missing_value = |error: &FieldError| {
        error.kind == ErrorKind::Required && ALLOCATED_FIELDS.contains(&error.field.as_str())
    };
    if !errors.listed().iter().any(is_missing_value) {
        return errors;
    }
    errors.listed().iter().filter(|error| !is_missing_value(error)).cloned().collect::<Vec<_>>().into()
}

/// Adjusts `old`, which may be pending, so that the rules for immutable fields treat `new` as they would after allocation.
pub(super) fn as_if_allocated(old: &Service, new: &Service) -> Service {
    let mut adjusted = old.clone();
    let (old, new) = (adjusted.spec.get_or_insert_default(), spec_of(new));
    // The health check node port is immutable, but the update that first sets it must be accepted.
    if old.health_check_node_port.is_none_or(|port| port == 0) {
        old.health_check_node_port = new.health_check_node_port;
    }
    if needs_cluster_ip(old) && stored_cluster_ips(old).is_empty() {
        if is_headless(new) {
            // A pending Service may not become headless. Give it a placeholder cluster IP, so that validation rejects the change to `None`.
            old.cluster_ips = Some(vec![String::new()]);
        } else if families(new).len() == 1 {
            // A pending Service has no address, so validation would mistake its downgrade to single-stack for a removal of the
            // primary family. Make the old Service single-stack to avoid that error.
            old.ip_families.iter_mut().for_each(|families| families.truncate(1));
        }
    }
    adjusted
}
