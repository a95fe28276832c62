//! Predicts whether the API server will reject a request. A prediction is needed because no watch shows a rejection.
//!
//! A *claim* sets aside the cluster IPs and node ports of an admitted request until the Service is stored.
//!
//! The prediction only shortens the request's claim. It never changes which addresses and ports are chosen, because the server's validation
//! rules may differ from ours.

use service_allocators::admission::prepared;
use service_allocators::pools::Value;
use service_api::errors::{ErrorKind, FieldError};
use service_api::service::{validate_create, validate_update};

use super::Input;

/// The fields that the API server fills in between admission and validation.
const FILLED_IN: [&str; 4] =
    ["spec.clusterIP", "spec.ipFamilies", "spec.ipFamilyPolicy", "spec.healthCheckNodePort"];

impl Input<'_> {
    pub(in crate::webhook) fn is_expected_to_fail(&self) -> bool {
        let ports = &self.cache.allocations().ports;
        let is_refused = |value| {
            self.cache.is_stored(value) || matches!(value, Value::Port(port) if ports.is_beyond_limit(port))
        };
        self.change.requested().into_iter().any(is_refused) || self.is_invalid()
    }

    fn is_invalid(&self) -> bool {
        let service = prepared(&self.change.new, self.change.old.as_ref(), true);
        let errors = match &self.change.old {
            Some(old) => validate_update(&service, old),
            None => validate_create(&service),
        };
        errors.iter().any(remains_after_defaulting)
    }
}

/// Whether an error remains after the API server has filled in the Service's remaining fields, including its name, UID and version.
fn remains_after_defaulting(error: &FieldError) -> bool {
    let field = error.field.as_str();
    if field.starts_with("metadata") {
        return field.starts_with("metadata.labels") || field.starts_with("metadata.annotations");
    }
    error.kind != ErrorKind::Required || !FILLED_IN.iter().any(|filled| field.starts_with(filled))
}
