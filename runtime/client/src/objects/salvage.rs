//! Reads the usable part of a Service that does not decode as a whole.
//!
//! Skipping the Service would be unsafe. After a restart, its load balancer address would look unused, so the address would no longer be
//! announced or would be allocated to another Service.

use k8s_openapi::api::core::v1::Service;
use serde::Deserialize as _;
use serde_json::{Map, Value, json};

/// The fields that must not be dropped. If one of them were missing, a Service could seem to have given up its addresses, or to belong to
/// another controller.
const REQUIRED: [&str; 6] =
    ["name", "namespace", "resourceVersion", "type", "loadBalancerClass", "loadBalancer"];

/// Decodes a Service, dropping the fields and list items that are invalid. Also returns the paths of the affected fields.
pub(super) fn service(mut object: Value) -> Option<(Service, Vec<String>)> {
    let mut affected = Vec::new();
    for section in ["metadata", "spec", "status"] {
        let Some(Value::Object(fields)) = object.get_mut(section) else { continue };
        let mut kept = Map::new();
        for (name, field) in std::mem::take(fields) {
            let decodes = |field: &Value| Service::deserialize(json!({section: {&name: field}})).is_ok();
            if decodes(&field) {
                kept.insert(name, field);
                continue;
            }
            if REQUIRED.contains(&name.as_str()) {
                return None;
            }
            affected.push(format!("{section}.{name}"));
            if let Value::Array(mut items) = field {
                items.retain(|item| decodes(&json!([item])));
                if decodes(&json!([])) {
                    kept.insert(name, items.into());
                }
            }
        }
        *fields = kept;
    }
    Some((Service::deserialize(object).ok()?, affected))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_balancer_address_is_kept_when_other_fields_do_not_decode() {
        let balancer = json!({"ingress": [{"ip": "192.0.2.1"}]});
        let mut object = json!({
            "metadata": {"name": "a", "labels": 7, "generation": []},
            "spec": {"type": "LoadBalancer", "ports": [{"port": "eighty"}, {"port": 443}]},
            "status": {"loadBalancer": balancer, "conditions": 7},
        });
        let (salvaged, mut affected) = service(object.clone()).unwrap();
        affected.sort();
        assert_eq!(affected, ["metadata.generation", "metadata.labels", "spec.ports", "status.conditions"]);
        assert_eq!(json!(salvaged.spec), json!({"type": "LoadBalancer", "ports": [{"port": 443}]}));
        assert_eq!(json!(salvaged.status), json!({"loadBalancer": balancer}));

        object["spec"]["type"] = json!(7);
        assert_eq!(service(object), None);
    }
}
