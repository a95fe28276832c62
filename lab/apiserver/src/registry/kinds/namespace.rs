//! The rules of Namespace: its phase, and the finalizer that keeps a namespace until its content is deleted.

use serde_json::{Value, json};
use service_api::errors::{self, BadValue, FieldError, FieldErrors, Path};
use service_api::keys::NAMESPACE_NAME;
use service_api::meta::{Naming, validate_finalizer_name};
use service_api::status;

use super::meta;
use crate::registry::error::ApiError;
use crate::registry::fields::{copy_field, default_fields, list, object_at, text};
use crate::registry::strategy::{Strategy, Subresource};

/// The finalizer in `spec` that the namespace controller removes last.
pub(crate) const FINALIZER: &str = "kubernetes";
/// Namespaces that cannot be deleted.
const UNDELETABLE: [&str; 3] = ["default", "kube-system", "kube-public"];

/// The rules of Namespace.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Namespace;

impl Strategy for Namespace {
    fn default(&self, obj: &mut Value) {
        default_fields(obj, [("spec", json!({})), ("status", json!({}))]);
        if text(obj, "/status/phase").is_empty()
            && let Some(status) = object_at(obj, &["status"])
        {
            status.insert("phase".to_owned(), json!("Active"));
        }
        label_with_name(obj);
    }

    fn prepare_create(&self, obj: &mut Value) {
        label_with_name(obj);
        obj["status"] = json!({"phase": "Active"});
        let Some(spec) = object_at(obj, &["spec"]) else { return };
        let finalizers = spec.entry("finalizers").or_insert_with(|| json!([]));
        match finalizers.as_array_mut() {
            Some(finalizers) if finalizers.iter().any(|finalizer| finalizer == FINALIZER) => {}
            Some(finalizers) => finalizers.push(json!(FINALIZER)),
            None => *finalizers = json!([FINALIZER]),
        }
    }

    fn validate_create(&self, obj: &Value) -> FieldErrors {
        let mut field_errors = meta::create_errors(obj, Naming::CLUSTER_LABEL);
        // On a create, upstream's error has the path of the whole list. On an update of `finalize`, it has the path of the item.
        field_errors.extend(finalizer_errors(obj, |path, _| path));
        field_errors
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, sub: Subresource) {
        match sub {
            Subresource::Status => copy_field(new, old, "spec"),
            Subresource::Finalize => copy_field(new, old, "status"),
            _ => {
                copy_field(new, old, "status");
                copy_field(new, old, "spec");
            }
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, sub: Subresource) -> FieldErrors {
        let mut field_errors = meta::update_errors(new, old);
        match sub {
            Subresource::Status => field_errors.extend(phase_error(new)),
            Subresource::Finalize => {
                field_errors.extend(finalizer_errors(new, |path, index| path.index(index)));
            }
            _ => {}
        }
        field_errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>, sub: Subresource) -> Vec<String> {
        let restricts = |mode: &str| {
            let level = new["metadata"]["labels"].get(format!("pod-security.kubernetes.io/{mode}"));
            level.is_some_and(|level| level != "privileged")
        };
        if sub == Subresource::None && ["enforce", "audit", "warn"].into_iter().any(restricts) {
            return vec![
                "the lab stores Pod Security labels but does not check pods against them".to_owned(),
            ];
        }
        Vec::new()
    }

    fn reject_delete(&self, obj: &Value) -> Option<ApiError> {
        let name = text(obj, "/metadata/name");
        UNDELETABLE
            .contains(&name)
            .then(|| status::forbidden("", "namespaces", name, "this namespace may not be deleted").into())
    }

    fn holds_deletion(&self, obj: &Value) -> bool {
        !list(obj, "/spec/finalizers").is_empty()
    }

    fn mark_deleted(&self, obj: &mut Value) {
        if let Some(status) = object_at(obj, &["status"]) {
            status.insert("phase".to_owned(), json!("Terminating"));
        }
    }

    fn returns_deleted(&self) -> bool {
        true
    }
}

fn finalizer_errors(obj: &Value, error_path: impl Fn(Path, usize) -> Path) -> FieldErrors {
    let names = list(obj, "/spec/finalizers").iter().filter_map(Value::as_str).enumerate();
    let field_errors = names.flat_map(|(index, name)| {
        validate_finalizer_name(name, &error_path(Path::root("spec.finalizers"), index))
    });
    field_errors.collect()
}

/// A namespace is Active until it is deleted, and Terminating from then on.
fn phase_error(obj: &Value) -> Option<FieldError> {
    let phase = text(obj, "/status/phase");
    let (allowed, state) = match obj.pointer("/metadata/deletionTimestamp") {
        None | Some(Value::Null) => ("Active", "is empty"),
        Some(_) => ("Terminating", "is not empty"),
    };
    let detail = format!("may only be '{allowed}' if `deletionTimestamp` {state}");
    (phase != allowed).then(|| errors::invalid("status.Phase", BadValue::named(phase), detail))
}

fn label_with_name(obj: &mut Value) {
    let name = text(obj, "/metadata/name").to_owned();
    if name.is_empty() {
        return;
    }
    if let Some(labels) = object_at(obj, &["metadata", "labels"]) {
        labels.insert(NAMESPACE_NAME.to_owned(), json!(name));
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[test]
    fn a_new_namespace_is_active_and_has_the_finalizer() {
        let mut object = json!({"metadata": {"name": "shop"}, "status": {"phase": "Terminating"}});
        Namespace.default(&mut object);
        Namespace.prepare_create(&mut object);
        assert_eq!(
            object,
            json!({"metadata": {"name": "shop", "labels": {NAMESPACE_NAME: "shop"}},
                "spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}})
        );
        assert!(Namespace.holds_deletion(&object));
        Namespace.mark_deleted(&mut object);
        assert_eq!(object["status"]["phase"], json!("Terminating"));
    }

    /// The expected messages are responses of Kubernetes 1.36.2.
    #[test]
    fn finalizers_have_qualified_names() {
        let with_finalizer = |name: &str| json!({"metadata": {"name": "shop", "resourceVersion": "1"}, "spec": {"finalizers": [name]}});
        let messages =
            |field_errors: FieldErrors| field_errors.iter().map(ToString::to_string).collect::<Vec<_>>();
        let detail =
            "Invalid value: \"foo\": name is neither a standard finalizer name nor is it fully qualified";
        assert_eq!(
            messages(Namespace.validate_create(&with_finalizer("foo"))),
            [format!("spec.finalizers: {detail}")]
        );
        let (old, new) = (with_finalizer("kubernetes"), with_finalizer("foo"));
        let update = |sub| messages(Namespace.validate_update(&new, &old, sub));
        assert_eq!(update(Subresource::Finalize), [format!("spec.finalizers[0]: {detail}")]);
        assert!(update(Subresource::None).is_empty());
        assert!(Namespace.validate_create(&with_finalizer("example.com/hold")).is_empty());
    }

    #[rstest]
    #[case(false, "Active", None)]
    #[case(
        false,
        "Terminating",
        Some("\"Terminating\": may only be 'Active' if `deletionTimestamp` is empty")
    )]
    #[case(true, "Terminating", None)]
    #[case(true, "Active", Some("\"Active\": may only be 'Terminating' if `deletionTimestamp` is not empty"))]
    fn the_phase_must_match_the_deletion_timestamp(
        #[case] deleted: bool,
        #[case] phase: &str,
        #[case] expected: Option<&str>,
    ) {
        let mut object = json!({"metadata": {"name": "shop"}, "status": {"phase": phase}});
        if deleted {
            object["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        let messages = phase_error(&object).map(|error| error.to_string());
        assert_eq!(messages, expected.map(|text| format!("status.Phase: Invalid value: {text}")));
    }

    #[test]
    fn system_namespaces_cannot_be_deleted() {
        let named = |name: &str| json!({"metadata": {"name": name}});
        assert!(Namespace.reject_delete(&named("shop")).is_none());
        let error = Namespace.reject_delete(&named("default")).unwrap();
        assert_eq!(
            error.to_string(),
            "namespaces \"default\" is forbidden: this namespace may not be deleted"
        );
    }

    #[test]
    fn only_the_finalize_subresource_changes_the_finalizers() {
        let old = json!({"spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}});
        for (sub, remaining) in
            [(Subresource::None, json!(["kubernetes"])), (Subresource::Finalize, json!([]))]
        {
            let mut new = json!({"spec": {"finalizers": []}, "status": {"phase": "Terminating"}});
            Namespace.prepare_update(&mut new, &old, sub);
            assert_eq!(new["spec"]["finalizers"], remaining, "{sub:?}");
            assert_eq!(new["status"]["phase"], json!("Active"), "{sub:?}");
        }
    }
}
