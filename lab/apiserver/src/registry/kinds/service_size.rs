//! The size limits of a Service, and the validation of large Services before allocation.
//!
//! A Service is validated while its transaction holds the write lock, because its errors are reported together with the allocation
//! errors. To keep that time short, this module limits the size of some fields, and validates other large fields before the transaction.

use serde_json::Value;
use service_api::errors::{self, FieldErrors, Path};
use service_api::meta::Naming;
use service_api::service;

use super::{meta, typed};
use crate::registry::fields::list;

/// A Service with more ports or metadata entries than this is validated before allocation.
const EARLY_VALIDATION_THRESHOLD: usize = 500;

/// The lists and maps, other than the ports, that are expensive to validate.
const SIZE_LIMITED_FIELDS: [&str; 7] = [
    "spec/selector",
    "spec/clusterIPs",
    "spec/ipFamilies",
    "spec/externalIPs",
    "spec/loadBalancerSourceRanges",
    "status/loadBalancer/ingress",
    "status/conditions",
];

/// The metadata fields that are expensive to validate.
const METADATA: [&str; 5] = ["labels", "annotations", "finalizers", "ownerReferences", "managedFields"];

/// Checks the size limits, and validates the metadata and the ports if there are many entries.
///
/// Validation errors are returned only if there are so many that their list is truncated (`is_cut`). A shorter list is reported later,
/// together with the allocation errors.
pub(super) fn validate(obj: &Value) -> FieldErrors {
    let ports = entry_count(obj.pointer("/spec/ports"));
    let mut field_errors = FieldErrors::new();
    if ports > service::MAX_PORTS {
        field_errors.push(errors::too_many(Path::root("spec").child("ports"), ports, service::MAX_PORTS));
    }
    for field in SIZE_LIMITED_FIELDS {
        let count = entry_count(obj.pointer(&format!("/{field}")));
        if count > service::MAX_PORTS {
            field_errors.push(errors::too_many(field.replace('/', "."), count, service::MAX_PORTS));
        }
    }
    let ingress = list(obj, "/status/loadBalancer/ingress");
    let status_ports: usize = ingress.iter().map(|entry| entry_count(entry.get("ports"))).sum();
    if status_ports > service::MAX_PORTS {
        let path = Path::root("status").child("loadBalancer").child("ingress");
        field_errors.push(errors::too_many(path, status_ports, service::MAX_PORTS));
    }
    if !field_errors.is_empty() {
        return field_errors;
    }
    let metadata: usize =
        METADATA.iter().map(|field| entry_count(obj.pointer(&format!("/metadata/{field}")))).sum();
    if metadata > EARLY_VALIDATION_THRESHOLD {
        let field_errors = meta::create_errors(obj, Naming::LABEL);
        if field_errors.is_cut() {
            return field_errors;
        }
    }
    if ports > EARLY_VALIDATION_THRESHOLD {
        let field_errors = typed::validate_as(obj, service::port_faults);
        if field_errors.is_cut() {
            return field_errors;
        }
    }
    FieldErrors::new()
}

/// Returns the number of entries in a list or a map.
fn entry_count(value: Option<&Value>) -> usize {
    match value {
        Some(Value::Array(items)) => items.len(),
        Some(Value::Object(fields)) => fields.len(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    fn many(count: usize) -> Value {
        Value::Array(vec![json!("x"); count])
    }

    fn map(count: usize, key: &str, value: &str) -> Value {
        (0..count)
            .map(|index| (format!("{key}{index}"), json!(value)))
            .collect::<serde_json::Map<_, _>>()
            .into()
    }

    #[rstest]
    #[case(json!({"spec": {"externalIPs": many(10_001)}}), "spec.externalIPs: Too many: 10001: must have at most 10000 items")]
    #[case(json!({"spec": {"loadBalancerSourceRanges": many(10_001)}}),
        "spec.loadBalancerSourceRanges: Too many: 10001: must have at most 10000 items")]
    #[case(json!({"spec": {"clusterIPs": many(20_000)}}), "spec.clusterIPs: Too many: 20000: must have at most 10000 items")]
    #[case(json!({"spec": {"ipFamilies": many(20_000)}}), "spec.ipFamilies: Too many: 20000: must have at most 10000 items")]
    #[case(json!({"spec": {"selector": map(10_001, "a", "b")}}), "spec.selector: Too many: 10001: must have at most 10000 items")]
    #[case(json!({"spec": {"ports": many(10_001)}}), "spec.ports: Too many: 10001: must have at most 10000 items")]
    #[case(json!({"status": {"loadBalancer": {"ingress": [{"ports": many(6_000)}, {"ports": many(6_000)}]}}}),
        "status.loadBalancer.ingress: Too many: 12000: must have at most 10000 items")]
    fn oversized_fields_are_rejected(#[case] object: Value, #[case] expected: &str) {
        let found: Vec<String> = validate(&object).iter().map(ToString::to_string).collect();
        assert_eq!(found, [expected]);
    }

    #[test]
    fn many_metadata_errors_are_reported_before_allocation() {
        let service = |labels: Value| json!({"metadata": {"name": "a", "namespace": "b", "labels": labels}, "spec": {}});
        assert!(validate(&service(map(1000, "!", "!"))).is_cut());
        assert_eq!(validate(&service(map(1000, "a", "b"))), []);
        assert_eq!(validate(&service(map(400, "!", "!"))), []);
    }
}
