//! Replays the recorded requests that create one object. If upstream rejected a request, this crate must reject it with the same
//! message. If upstream accepted a request, this crate must accept it with the same warnings.
//!
//! Only this crate's rules are tested. The system tests cover the responses that depend on allocation, decoding or the server itself.

use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use serde_json::Value;
use service_api::errors::FieldErrors;
use service_api::ipaddress::Address;
use service_api::{endpoints, endpointslice, ipaddress, service, servicecidr, status};

use super::cases;

/// The result of validating a create with this crate.
struct Validation {
    group: &'static str,
    kind: &'static str,
    errors: FieldErrors,
    warnings: Vec<String>,
}

/// Stands in for the allocator by setting the health check node port, which validation requires.
fn simulate_allocation(service: &mut Service) {
    let spec = service.spec.as_mut().unwrap();
    if service::needs_health_check(spec) {
        spec.health_check_node_port.get_or_insert(32_000);
    }
}

fn check_service(object: Value) -> Validation {
    let mut service: Service = serde_json::from_value(object).unwrap();
    service::default(&mut service);
    service::prepare_create(&mut service);
    let mut errors = service::validate_cluster_ips(&service);
    simulate_allocation(&mut service);
    if errors.is_empty() {
        errors = service::validate_create(&service);
    }
    Validation { group: "", kind: "Service", errors, warnings: service::warnings(&service, None) }
}

fn check_slice(object: Value) -> Validation {
    let mut slice: EndpointSlice = serde_json::from_value(object).unwrap();
    endpointslice::default(&mut slice);
    endpointslice::prepare_create(&mut slice);
    Validation {
        group: "discovery.k8s.io",
        kind: "EndpointSlice",
        errors: endpointslice::validate_create(&slice),
        warnings: endpointslice::warnings(&slice, None),
    }
}

fn check_endpoints(object: Value) -> Validation {
    let mut object: Endpoints = serde_json::from_value(object).unwrap();
    endpoints::default(&mut object);
    endpoints::prepare_create(&mut object);
    let mut warnings = vec![endpoints::DEPRECATED.to_owned()];
    warnings.extend(endpoints::warnings(&object, None));
    Validation { group: "", kind: "Endpoints", errors: endpoints::validate_create(&object), warnings }
}

fn check_cidr(object: Value) -> Validation {
    let mut cidr: ServiceCIDR = serde_json::from_value(object).unwrap();
    servicecidr::default(&mut cidr);
    servicecidr::prepare_create(&mut cidr);
    Validation {
        group: "networking.k8s.io",
        kind: "ServiceCIDR",
        errors: servicecidr::validate_create(&cidr),
        warnings: servicecidr::warnings(&cidr, None),
    }
}

fn check_address(object: Value) -> Validation {
    let mut address: Address = serde_json::from_value(object).unwrap();
    ipaddress::default(&mut address);
    if address.metadata.name.is_none() {
        let base = address.metadata.generate_name.clone();
        address.metadata.name = base.map(|b| ipaddress::generated_name(&b));
    }
    ipaddress::prepare_create(&mut address);
    Validation {
        group: "networking.k8s.io",
        kind: "IPAddress",
        errors: ipaddress::validate_create(&address),
        warnings: ipaddress::warnings(&address, None),
    }
}

/// Whether the recorded rejection comes from a check outside this crate.
fn is_external_rejection(expect: &Value) -> bool {
    let message = expect["body"]["message"].as_str().unwrap_or_default();
    [
        "failed to allocate",
        "provided port is",
        "this cluster is not configured",
        "not configured on this cluster",
        "is not configured on this cluster",
        "must be 'RequireDualStack' or 'PreferDualStack'",
        "${",
    ]
    .iter()
    .any(|m| message.contains(m))
}

fn namespace_of(path: &str) -> Option<&str> {
    let (_, rest) = path.split_once("/namespaces/")?;
    rest.split('/').next()
}

fn check_create(path: &str, mut object: Value, generates_name: bool) -> Option<Validation> {
    let resource = path.split('?').next()?.rsplit('/').next()?;
    let meta = object.get_mut("metadata")?.as_object_mut()?;
    if let Some(namespace) = namespace_of(path) {
        let given = meta.get("namespace").and_then(Value::as_str).unwrap_or(namespace);
        if given != namespace {
            return None;
        }
        meta.insert("namespace".to_owned(), namespace.into());
    }
    let base = meta.get("generateName").and_then(Value::as_str);
    if let (true, Some(base)) = (generates_name, base) {
        let name = service_api::meta::generated_name(base, "bcdfg");
        meta.insert("name".to_owned(), name.into());
    }
    match resource {
        "services" => Some(check_service(object)),
        "endpointslices" => Some(check_slice(object)),
        "endpoints" => Some(check_endpoints(object)),
        "servicecidrs" => Some(check_cidr(object)),
        "ipaddresses" => Some(check_address(object)),
        _ => None,
    }
}

#[test]
fn create_validation_matches_upstream() {
    let mut checked = 0;
    let mut mismatches = Vec::new();
    for (_, case) in cases() {
        for (i, step) in case["steps"].as_array().unwrap().iter().enumerate() {
            let expect = &step["expect"];
            let code = expect["code"].as_i64().unwrap_or(0);
            let path = step["path"].as_str().unwrap_or_default();
            if step["method"] != "POST" || !(code == 201 || code == 422) {
                continue;
            }
            if is_external_rejection(expect)
                || path.contains("fieldValidation")
                || path.contains("dryRun=all")
            {
                continue;
            }
            if step["body"]["apiVersion"].is_null() {
                continue;
            }
            let text = step["body"].to_string();
            // These placeholders refer to an address or port that an earlier step allocated.
            if text.contains("${ip") || text.contains("${port") {
                continue;
            }
            let is_address = path.contains("ipaddresses");
            let Some(validation) = check_create(path, step["body"].clone(), !is_address) else {
                continue;
            };
            checked += 1;
            let location = format!("{} step {i}", case["name"].as_str().unwrap());
            let name = step["body"]["metadata"]["name"]
                .as_str()
                .or(step["body"]["metadata"]["generateName"].as_str())
                .unwrap_or_default();
            let ours = if validation.errors.is_empty() {
                Value::Null
            } else {
                let status = status::invalid(validation.group, validation.kind, name, validation.errors);
                serde_json::to_value(status).unwrap()
            };
            let theirs = if code == 422 { expect["body"].clone() } else { Value::Null };
            if ours != theirs {
                mismatches.push(format!(
                    "{location}\n  ours   {}\n  theirs {}",
                    ours["message"], theirs["message"]
                ));
                continue;
            }
            let warnings: Vec<&str> = expect["warnings"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str)
                .filter(|w| !w.starts_with("unknown field") && !w.starts_with("duplicate field"))
                .collect();
            if code == 201 && validation.warnings != warnings {
                mismatches
                    .push(format!("{location}\n  ours   {:?}\n  theirs {warnings:?}", validation.warnings));
            }
        }
    }
    assert!(
        mismatches.is_empty(),
        "{} of {checked} creates differ from upstream:\n{}",
        mismatches.len(),
        mismatches.join("\n")
    );
    assert!(checked > 500, "only {checked} creates found");
}
