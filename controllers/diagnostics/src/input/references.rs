//! Reads the objects that refer to Services or guard their pods.

use k8s_openapi::api::networking::v1::NetworkPolicySpec;
use serde::Deserialize;
use serde_json::{Error, Value};
use service_api::labels::Selector;

use crate::explain::related::{ObjectId, Policy, Reference, Related};
use crate::objects::IntOrText;

#[derive(Deserialize)]
struct PolicyWire {
    spec: Option<NetworkPolicySpec>,
}

/// Reads an Ingress, a Gateway API route or a NetworkPolicy.
pub(super) fn read(related: &mut Related, id: ObjectId, object: &Value, json: &[u8]) -> Result<(), Error> {
    if id.kind == "Ingress" {
        related.references.insert(id, backends(&object["spec"]));
        return Ok(());
    }
    if id.kind.ends_with("Route") {
        let references = route_backends(&object["spec"], &id.key.0);
        related.references.insert(id, references);
        return Ok(());
    }
    let spec = serde_json::from_slice::<PolicyWire>(json)?.spec.unwrap_or_default();
    let (types, pods) = (spec.policy_types.unwrap_or_default(), spec.pod_selector.unwrap_or_default());
    related.policies.remove(&id.key);
    if (types.is_empty() || types.iter().any(|name| name == "Ingress"))
        && let Ok(selector) = Selector::from_label_selector(&pods)
    {
        let label = pods.match_labels.and_then(|mut labels| labels.pop_last());
        related.policies.insert(id.key, Policy { selector, label, rules: spec.ingress.unwrap_or_default() });
    }
    Ok(())
}

pub(super) fn of_stateful_set(related: &mut Related, id: ObjectId, service: &str) {
    related.references.insert(id, vec![Reference { service: service.to_owned(), port: None }]);
}

/// The backends of an Ingress, in `v1` or `v1beta1`.
fn backends(spec: &Value) -> Vec<Reference> {
    let rules = spec["rules"].as_array().into_iter().flatten();
    let paths = rules.flat_map(|rule| rule["http"]["paths"].as_array().into_iter().flatten());
    let backends = paths.map(|path| &path["backend"]).chain([&spec["defaultBackend"], &spec["backend"]]);
    backends
        .filter_map(|backend| {
            let service = backend["service"]["name"].as_str().or(backend["serviceName"].as_str())?;
            let port = &backend["service"]["port"];
            let port = port.get("number").or(port.get("name")).unwrap_or(&backend["servicePort"]);
            // The AWS load balancer controller uses this name for a backend that is an action, not a Service.
            (port != "use-annotation")
                .then(|| Reference { service: service.to_owned(), port: IntOrText::deserialize(port).ok() })
        })
        .collect()
}

/// The backends of a Gateway API route that are Services in its own namespace.
fn route_backends(spec: &Value, namespace: &str) -> Vec<Reference> {
    let defaults = [("group", ""), ("kind", "Service"), ("namespace", namespace)];
    let rules = spec["rules"].as_array().into_iter().flatten();
    rules
        .flat_map(|rule| rule["backendRefs"].as_array().into_iter().flatten())
        .filter(|backend| {
            defaults.iter().all(|(field, default)| backend[field].as_str().is_none_or(|set| set == *default))
        })
        .filter_map(|backend| {
            let port = IntOrText::deserialize(&backend["port"]).ok();
            Some(Reference { service: backend["name"].as_str()?.to_owned(), port })
        })
        .collect()
}
