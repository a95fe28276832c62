//! Validates Leases, which record a leader and the duration of its term.

use serde_json::Value;
use service_api::errors::{self, FieldErrors};
use service_api::meta::Naming;

use super::meta;
use crate::registry::strategy::{Strategy, Subresource};

/// The rules of Lease.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lease;

impl Strategy for Lease {
    fn validate_create(&self, obj: &Value) -> FieldErrors {
        let mut field_errors = meta::create_errors(obj, Naming::SUBDOMAIN);
        field_errors.extend(spec_errors(obj));
        field_errors
    }

    fn validate_update(&self, new: &Value, old: &Value, _sub: Subresource) -> FieldErrors {
        let mut field_errors = meta::update_errors(new, old);
        field_errors.extend(spec_errors(new));
        field_errors
    }

    fn create_on_update(&self) -> bool {
        true
    }

    fn unconditional_update(&self) -> bool {
        false
    }
}

fn spec_errors(obj: &Value) -> FieldErrors {
    let number = |pointer: &str| obj.pointer(pointer).and_then(Value::as_i64);
    let mut field_errors = FieldErrors::new();
    if let Some(seconds) = number("/spec/leaseDurationSeconds").filter(|seconds| *seconds <= 0) {
        field_errors.push(errors::invalid("spec.leaseDurationSeconds", seconds, "must be greater than 0"));
    }
    if let Some(count) = number("/spec/leaseTransitions").filter(|count| *count < 0) {
        field_errors.push(errors::invalid(
            "spec.leaseTransitions",
            count,
            "must be greater than or equal to 0",
        ));
    }
    field_errors
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    #[rstest]
    #[case(json!({"holderIdentity": "a", "leaseDurationSeconds": 15, "leaseTransitions": 0}), &[])]
    #[case::released(json!({"holderIdentity": "", "leaseDurationSeconds": 1}), &[])]
    #[case(json!({"leaseDurationSeconds": 0, "leaseTransitions": -1}), &["spec.leaseDurationSeconds", "spec.leaseTransitions"])]
    fn validation_checks_the_duration_and_transitions(#[case] spec: Value, #[case] fields: &[&str]) {
        let field_errors: Vec<String> =
            spec_errors(&json!({"spec": spec})).into_iter().map(|error| error.field).collect();
        assert_eq!(field_errors, fields);
    }
}
