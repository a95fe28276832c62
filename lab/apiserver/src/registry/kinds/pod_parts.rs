//! The `pods/ephemeralcontainers` and `pods/resize` subresources. Each updates one part of a pod's spec and ignores the rest.
//!
//! These parts have no effect in the lab, because no containers run. The rules follow the API reference of Pod v1.

use std::collections::HashSet;

use serde_json::Value;
use service_api::errors::{self, FieldErrors, Path};
use service_api::names;

use super::pod_spec::qos_class;
use crate::registry::fields::{copy_field, each_mut, list, text};

/// Keeps the ephemeral containers of `new`, and takes the rest of the spec from `old`.
pub(super) fn keep_only_ephemeral_changes(new: &mut Value, old: &Value) {
    let sent = std::mem::replace(&mut new["spec"], old["spec"].clone());
    copy_field(&mut new["spec"], &sent, "ephemeralContainers");
}

/// Keeps the container resources and resize policies of `new`, and takes the rest of the spec from `old`.
pub(super) fn keep_only_resource_changes(new: &mut Value, old: &Value) {
    let sent = std::mem::replace(&mut new["spec"], old["spec"].clone());
    for containers in ["/containers", "/initContainers"] {
        let sent = list(&sent, containers);
        for container in each_mut(&mut new["spec"], containers) {
            let name = text(container, "/name").to_owned();
            let Some(requested) = sent.iter().find(|sent| text(sent, "/name") == name) else { continue };
            for field in ["resources", "resizePolicy"] {
                copy_field(container, requested, field);
            }
        }
    }
}

/// Validates the ephemeral containers, which can be added but not changed or removed.
pub(super) fn ephemeral_errors(new: &Value, old: &Value) -> FieldErrors {
    let path = Path::root("spec").child("ephemeralContainers");
    let mut field_errors = FieldErrors::new();
    let others = list(new, "/spec/containers").iter().chain(list(new, "/spec/initContainers"));
    let mut seen: HashSet<&str> = others.map(|container| text(container, "/name")).collect();
    let (after, before) = (list(new, "/spec/ephemeralContainers"), list(old, "/spec/ephemeralContainers"));
    for (index, container) in after.iter().enumerate() {
        let path = path.index(index);
        let name = text(container, "/name");
        if name.is_empty() {
            field_errors.push(errors::required(path.child("name"), ""));
        } else {
            let field = path.child("name");
            field_errors.extend(
                names::dns_label(name).into_iter().map(|detail| errors::invalid(&field, name, detail)),
            );
            if !seen.insert(name) {
                field_errors.push(errors::duplicate(field, name));
            }
        }
        if text(container, "/image").is_empty() {
            field_errors.push(errors::required(path.child("image"), ""));
        }
        for field in ["ports", "livenessProbe", "readinessProbe", "startupProbe", "lifecycle"] {
            if container.get(field).is_some_and(|value| !value.is_null()) {
                field_errors
                    .push(errors::forbidden(path.child(field), "cannot be set for an Ephemeral Container"));
            }
        }
    }
    for existing in before {
        let name = text(existing, "/name");
        let detail = match after.iter().find(|container| text(container, "/name") == name) {
            None => format!("existing ephemeral containers {name:?} may not be removed"),
            Some(container) if container != existing => {
                format!("existing ephemeral containers {name:?} may not be changed")
            }
            Some(_) => continue,
        };
        field_errors.push(errors::forbidden(&path, detail));
    }
    field_errors
}

/// Validates that a resize does not change the pod's quality of service class.
pub(super) fn resize_errors(new: &Value, old: &Value) -> FieldErrors {
    let class = qos_class(new);
    if class == qos_class(old) {
        return FieldErrors::new();
    }
    vec![errors::invalid("spec", class, "Pod QOS Class may not change as a result of resizing")].into()
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    fn pod() -> Value {
        json!({"spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i:1", "resources": {"requests": {"cpu": "1"}}}],
            "ephemeralContainers": [{"name": "known", "image": "i:1"}]}})
    }

    #[rstest]
    #[case::added(json!([{"name": "known", "image": "i:1"}, {"name": "e", "image": "i:1"}]), &[])]
    #[case::removed(json!([]), &["spec.ephemeralContainers: Forbidden: existing ephemeral containers \"known\" may not be removed"])]
    #[case::changed(json!([{"name": "known", "image": "i:2"}]),
        &["spec.ephemeralContainers: Forbidden: existing ephemeral containers \"known\" may not be changed"])]
    #[case::invalid(json!([{"name": "known", "image": "i:1"}, {"name": "c"}, {"image": "i", "ports": []}]),
        &["spec.ephemeralContainers[1].name: Duplicate value: \"c\"", "spec.ephemeralContainers[1].image: Required value",
          "spec.ephemeralContainers[2].name: Required value",
          "spec.ephemeralContainers[2].ports: Forbidden: cannot be set for an Ephemeral Container"])]
    fn ephemeral_containers_can_be_added_but_not_changed_or_removed(
        #[case] containers: Value,
        #[case] expected: &[&str],
    ) {
        let old = pod();
        let mut new = json!({"spec": {"nodeName": "other", "ephemeralContainers": containers}});
        keep_only_ephemeral_changes(&mut new, &old);
        assert_eq!(new["spec"]["nodeName"], "n");
        let found: Vec<String> = ephemeral_errors(&new, &old).iter().map(ToString::to_string).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn a_resize_changes_only_resources_and_keeps_the_qos_class() {
        let old = pod();
        let mut new = old.clone();
        new["spec"]["containers"][0] =
            json!({"name": "c", "image": "i:2", "resources": {"requests": {"cpu": "2"}}});
        keep_only_resource_changes(&mut new, &old);
        assert_eq!(new["spec"]["containers"][0]["image"], "i:1");
        assert_eq!(new["spec"]["containers"][0]["resources"], json!({"requests": {"cpu": "2"}}));
        assert_eq!(resize_errors(&new, &old), []);
        new["spec"]["containers"][0]["resources"] = json!({});
        assert_eq!(resize_errors(&new, &old).len(), 1);
    }
}
