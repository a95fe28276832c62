//! Selects the fields of an object that a viewer may see.
//!
//! The UI reads with the controllers' permissions, while a viewer may have no access to the API at all. The module therefore uses an
//! allowlist, so any field that Kubernetes later adds to pods or to metadata stays hidden.

use serde_json::Value;

/// The fields that are visible for every kind.
///
/// Annotations are omitted on purpose. kubectl copies a whole manifest into an annotation, k3s records a Node's arguments and environment
/// in annotations, and monitoring agents read their credentials from the annotations of Services.
const COMMON_FIELDS: &[&str] = &[
    "apiVersion",
    "kind",
    "metadata.creationTimestamp",
    "metadata.deletionGracePeriodSeconds",
    "metadata.deletionTimestamp",
    "metadata.finalizers",
    "metadata.generateName",
    "metadata.generation",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.ownerReferences",
    "metadata.resourceVersion",
    "metadata.uid",
];

/// The fields of a pod that determine its endpoints. Status messages are omitted, because they can quote a command line.
const POD_FIELDS: &[&str] = &[
    "spec.containers.name",
    "spec.containers.ports",
    "spec.hostname",
    "spec.initContainers.name",
    "spec.initContainers.ports",
    "spec.nodeName",
    "spec.subdomain",
    "status.conditions.lastTransitionTime",
    "status.conditions.reason",
    "status.conditions.status",
    "status.conditions.type",
    "status.phase",
    "status.podIP",
    "status.podIPs",
];

/// The visible fields of all kinds except pods. These fields are shown in full, because only pods contain an application's configuration.
const OTHER_FIELDS: &[&str] = &["addressType", "endpoints", "ports", "spec", "status"];

/// Returns the visible fields of an object. The caller names the resource, because an item of a list has no `kind`.
pub(crate) fn visible(resource: &str, mut object: Value) -> Value {
    let fields = if resource == "pods" { POD_FIELDS } else { OTHER_FIELDS };
    retain(&mut object, &[COMMON_FIELDS, fields].concat());
    object
}

/// Removes everything except the dotted `paths`. A path that leads through a list applies to each item.
fn retain(value: &mut Value, paths: &[&str]) {
    match value {
        Value::Array(items) => {
            for item in items {
                retain(item, paths);
            }
        }
        Value::Object(fields) => fields.retain(|name, field| {
            if paths.contains(&name.as_str()) {
                return true;
            }
            let nested: Vec<&str> =
                paths.iter().filter_map(|path| path.strip_prefix(name.as_str())?.strip_prefix('.')).collect();
            retain(field, &nested);
            !nested.is_empty()
        }),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds::KINDS;

    #[test]
    fn no_kind_shows_its_annotations() {
        for kind in KINDS {
            let object = json!({"metadata": {"name": "a", "annotations": {"b": "c"}}, "spec": {"d": 1}});
            assert_eq!(
                visible(kind.resource(), object),
                json!({"metadata": {"name": "a"}, "spec": {"d": 1}})
            );
        }
    }

    #[test]
    fn an_unknown_field_of_a_pod_is_hidden() {
        let pod =
            json!({"spec": {"node": "x", "containers": [{"name": "a", "names": "x"}, {"future": "x"}]}});
        assert_eq!(visible("pods", pod), json!({"spec": {"containers": [{"name": "a"}, {}]}}));
    }
}
