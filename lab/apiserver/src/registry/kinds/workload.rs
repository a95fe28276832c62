//! The rules that Deployment and ReplicaSet share: the template, the selector, the replicas and the `scale` subresource.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use service_api::errors::{self, BadValue, FieldErrors, Path};
use service_api::meta::{Naming, validate_annotations, validate_labels};
use service_api::names::{label_value, qualified_name};

use super::meta;
use super::pod_spec::default_pod_spec;
use super::pod_validate::{self, SpecOwner};
use super::pod_warnings::spec_warnings;
use crate::pod_annotations;
use crate::registry::fields::{default_fields, is_unset, list, object_at, text};
use crate::registry::strategy::Subresource;

/// Applies the defaults of the fields that both Deployment and ReplicaSet have.
pub(super) fn default_common(obj: &mut Value) {
    if let Some(spec) = obj.get_mut("spec") {
        default_fields(spec, [("replicas", json!(1))]);
    }
    if let Some(template) = obj.pointer_mut("/spec/template/spec") {
        default_pod_spec(template);
    }
    default_fields(obj, [("status", json!({}))]);
}

/// Returns the warnings about a workload's pod template.
pub(super) fn warnings(obj: &Value, sub: Subresource) -> Vec<String> {
    if sub != Subresource::None {
        return Vec::new();
    }
    let template = &obj["spec"]["template"];
    let mut warnings = spec_warnings(&template["spec"], &Path::root("spec").child("template").child("spec"));
    warnings.extend(pod_annotations::invalid_annotation_warnings(template));
    warnings.extend(pod_annotations::misplaced_annotation_warnings(obj));
    warnings
}

/// Warns about spec fields that the lab's controllers ignore. `fields` lists each such field with its default. A field that is absent or
/// has its default gets no warning.
pub(super) fn ignored_fields(obj: &Value, sub: Subresource, fields: &[(&str, Value)]) -> Vec<String> {
    if sub != Subresource::None {
        return Vec::new();
    }
    let is_set = |(field, default): &&(&str, Value)| {
        obj.pointer(&format!("/spec/{}", field.replace('.', "/"))).is_some_and(|value| value != default)
    };
    fields
        .iter()
        .filter(is_set)
        .map(|(field, _)| format!("spec.{field}: the lab ignores this field"))
        .collect()
}

/// Validates a new object.
pub(super) fn create_errors(obj: &Value) -> FieldErrors {
    let mut field_errors = meta::create_errors(obj, Naming::SUBDOMAIN);
    field_errors.extend(spec_errors(obj));
    field_errors
}

/// Validates an update. `numbers` are the numeric status fields, and `counts` are the status fields that count a subset of `replicas`.
pub(super) fn update_errors(
    new: &Value,
    old: &Value,
    sub: Subresource,
    numbers: &[&str],
    counts: &[&str],
) -> FieldErrors {
    let mut field_errors = meta::update_errors(new, old);
    if sub == Subresource::Status {
        if new.get("status") != old.get("status") {
            field_errors.extend(status_errors(new, numbers, counts));
        }
    } else {
        if new.get("spec") != old.get("spec") {
            field_errors.extend(spec_errors(new));
        }
        field_errors.extend(selector_update_errors(new, old));
    }
    field_errors
}

/// Validates the spec fields that both kinds share, in upstream's order.
fn spec_errors(obj: &Value) -> FieldErrors {
    let path = Path::root("spec");
    let mut field_errors = FieldErrors::new();
    for field in ["replicas", "minReadySeconds"] {
        let number = obj.pointer(&format!("/spec/{field}")).and_then(Value::as_i64).unwrap_or_default();
        if number < 0 {
            field_errors.push(errors::invalid(
                path.child(field),
                number,
                "must be greater than or equal to 0",
            ));
        }
    }
    let selector = obj.pointer("/spec/selector").filter(|selector| !selector.is_null());
    let malformed = selector_errors(selector, &path.child("selector"), &mut field_errors);
    if !malformed {
        template_errors(obj, selector, &path.child("template"), &mut field_errors);
    }
    field_errors
}

/// Validates the selector. Returns `true` if it is malformed, in which case the template is not validated.
fn selector_errors(selector: Option<&Value>, path: &Path, field_errors: &mut FieldErrors) -> bool {
    let Some(selector) = selector else {
        field_errors.push(errors::required(path, ""));
        return false;
    };
    let mut found = FieldErrors::new();
    let labels = selector.get("matchLabels").and_then(Value::as_object);
    for (key, value) in labels.into_iter().flatten() {
        let labels = path.child("matchLabels");
        let value = value.as_str().unwrap_or_default();
        found.extend(
            qualified_name(key).into_iter().map(|detail| errors::invalid(&labels, key.as_str(), detail)),
        );
        found.extend(label_value(value).into_iter().map(|detail| errors::invalid(&labels, value, detail)));
    }
    for (index, expression) in list(selector, "/matchExpressions").iter().enumerate() {
        expression_errors(expression, &path.child("matchExpressions").index(index), &mut found);
    }
    let bad_value = || BadValue::json(selector);
    let selects_all = ["matchLabels", "matchExpressions"].iter().all(|part| is_unset(selector.get(*part)));
    let malformed = !found.is_empty();
    field_errors.extend(found);
    if selects_all {
        field_errors.push(errors::invalid(path, bad_value(), "empty selector is invalid for deployment"));
    }
    if malformed {
        field_errors.push(errors::invalid(path, bad_value(), "invalid label selector"));
    }
    malformed
}

/// Validates one entry of a selector's `matchExpressions`.
fn expression_errors(expression: &Value, path: &Path, field_errors: &mut FieldErrors) {
    let values = list(expression, "/values");
    match text(expression, "/operator") {
        "In" | "NotIn" if values.is_empty() => {
            let detail = "must be specified when `operator` is 'In' or 'NotIn'";
            field_errors.push(errors::required(path.child("values"), detail));
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            field_errors.push(errors::forbidden(path.child("values"), detail));
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        other => {
            let path = path.child("operator");
            field_errors.push(errors::invalid(path, BadValue::named(other), "not a valid selector operator"));
        }
    }
    let key = text(expression, "/key");
    let key_path = path.child("key");
    field_errors
        .extend(qualified_name(key).into_iter().map(|detail| errors::invalid(&key_path, key, detail)));
    for (index, value) in values.iter().filter_map(Value::as_str).enumerate() {
        let path = path.child("values").index(index);
        field_errors
            .extend(label_value(value).into_iter().map(|detail| errors::invalid(&path, value, detail)));
    }
}

/// Validates the template, and checks that the selector matches the template's labels.
fn template_errors(obj: &Value, selector: Option<&Value>, path: &Path, field_errors: &mut FieldErrors) {
    let template = obj.pointer("/spec/template").unwrap_or(&Value::Null);
    let labels = template.pointer("/metadata/labels");
    if !selector.is_some_and(|selector| matches(selector, labels)) {
        field_errors.push(errors::invalid(
            path.child("metadata").child("labels"),
            BadValue::json(labels.unwrap_or(&Value::Null)),
            "`selector` does not match template `labels`",
        ));
    }
    let texts = |field: &str| -> Option<BTreeMap<String, String>> {
        let texts = template.pointer(&format!("/metadata/{field}"))?.as_object()?;
        Some(
            texts.iter().filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect(),
        )
    };
    field_errors.extend(validate_labels(texts("labels").as_ref(), &path.child("labels")));
    field_errors.extend(validate_annotations(texts("annotations").as_ref(), &path.child("annotations")));
    let spec = template.get("spec").unwrap_or(&Value::Null);
    let path = path.child("spec");
    field_errors.extend(pod_validate::spec_errors(spec, &path, SpecOwner::Template));
    if !list(spec, "/ephemeralContainers").is_empty() {
        let detail = "ephemeral containers not allowed in pod template";
        field_errors.push(errors::forbidden(path.child("ephemeralContainers"), detail));
    }
    let restart = text(spec, "/restartPolicy");
    if !matches!(restart, "" | "Always") {
        field_errors.push(errors::not_supported(path.child("restartPolicy"), restart, &["Always"]));
    }
    if !is_unset(spec.get("activeDeadlineSeconds")) {
        let detail = "activeDeadlineSeconds in ReplicaSet is not Supported";
        field_errors.push(errors::forbidden(path.child("activeDeadlineSeconds"), detail));
    }
}

/// Validates that none of `numbers` is negative, and that none of `counts` exceeds `replicas`.
fn status_errors(obj: &Value, numbers: &[&str], counts: &[&str]) -> FieldErrors {
    let path = Path::root("status");
    let number =
        |field: &str| obj.pointer(&format!("/status/{field}")).and_then(Value::as_i64).unwrap_or_default();
    let mut field_errors = FieldErrors::new();
    for field in numbers.iter().copied().filter(|field| number(field) < 0) {
        field_errors.push(errors::invalid(
            path.child(field),
            number(field),
            "must be greater than or equal to 0",
        ));
    }
    for field in counts.iter().copied().filter(|field| number(field) > number("replicas")) {
        field_errors.push(errors::invalid(
            path.child(field),
            number(field),
            "cannot be greater than status.replicas",
        ));
    }
    if number("availableReplicas") > number("readyReplicas") {
        let detail = "cannot be greater than readyReplicas";
        field_errors.push(errors::invalid(
            path.child("availableReplicas"),
            number("availableReplicas"),
            detail,
        ));
    }
    field_errors
}

/// Validates that the selector is unchanged.
fn selector_update_errors(new: &Value, old: &Value) -> FieldErrors {
    let (after, before) = (new.pointer("/spec/selector"), old.pointer("/spec/selector"));
    if after == before {
        return FieldErrors::new();
    }
    vec![errors::invalid(
        "spec.selector",
        BadValue::json(after.unwrap_or(&Value::Null)),
        "field is immutable",
    )]
    .into()
}

/// Whether a `LabelSelector` matches these labels.
pub fn matches(selector: &Value, labels: Option<&Value>) -> bool {
    let label = |key: &str| labels.and_then(|labels| labels.get(key)).and_then(Value::as_str);
    let wanted = selector.get("matchLabels").and_then(Value::as_object);
    let equal = wanted.into_iter().flatten().all(|(key, value)| label(key) == value.as_str());
    equal
        && list(selector, "/matchExpressions").iter().all(|expression| {
            let value = label(text(expression, "/key"));
            let listed = || list(expression, "/values").iter().any(|wanted| wanted.as_str() == value);
            match text(expression, "/operator") {
                "In" => value.is_some() && listed(),
                "NotIn" => value.is_none() || !listed(),
                "Exists" => value.is_some(),
                "DoesNotExist" => value.is_none(),
                _ => false,
            }
        })
}

/// The `autoscaling/v1` Scale of a Deployment or ReplicaSet.
pub(crate) fn scale_of(obj: &Value) -> Value {
    let meta = |field: &str| obj.pointer(&format!("/metadata/{field}")).cloned().unwrap_or_default();
    let replicas =
        |part: &str| obj.pointer(&format!("/{part}/replicas")).and_then(Value::as_i64).unwrap_or_default();
    let mut metadata = json!({});
    for field in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        metadata[field] = meta(field);
    }
    let mut out = json!({
        "kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata,
        "spec": {}, "status": {"replicas": replicas("status")},
    });
    // The field is omitted if it is zero, as with Go's `omitempty`.
    if replicas("spec") != 0 {
        out["spec"]["replicas"] = json!(replicas("spec"));
    }
    let selector = crate::registry::table::selector(obj);
    if selector != "<none>" {
        out["status"]["selector"] = json!(selector);
    }
    out
}

/// Copies the replica count and the resource version from a Scale to the scaled object.
pub(crate) fn apply_scale(obj: &mut Value, scale: &Value) {
    let replicas = scale.pointer("/spec/replicas").and_then(Value::as_i64).unwrap_or_default();
    if let Some(spec) = object_at(obj, &["spec"]) {
        spec.insert("replicas".to_owned(), json!(replicas));
    }
    let version = text(scale, "/metadata/resourceVersion");
    if !version.is_empty()
        && let Some(metadata) = object_at(obj, &["metadata"])
    {
        metadata.insert("resourceVersion".to_owned(), json!(version));
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(json!({"matchLabels": {"a": "1"}}), true)]
    #[case(json!({"matchLabels": {"a": "2"}}), false)]
    #[case(json!({"matchExpressions": [{"key": "a", "operator": "In", "values": ["1", "2"]}]}), true)]
    #[case(json!({"matchExpressions": [{"key": "a", "operator": "NotIn", "values": ["1"]}]}), false)]
    #[case(json!({"matchExpressions": [{"key": "b", "operator": "NotIn", "values": ["1"]}]}), true)]
    #[case(json!({"matchExpressions": [{"key": "b", "operator": "Exists"}]}), false)]
    #[case(json!({"matchExpressions": [{"key": "b", "operator": "DoesNotExist"}]}), true)]
    fn selectors_match_by_labels_and_expressions(#[case] selector: Value, #[case] is_match: bool) {
        assert_eq!(matches(&selector, Some(&json!({"a": "1"}))), is_match);
    }

    fn messages(field_errors: &FieldErrors) -> Vec<String> {
        field_errors.iter().map(ToString::to_string).collect()
    }

    #[rstest]
    #[case::none(json!(null), &["spec.selector: Required value",
        "spec.template.metadata.labels: Invalid value: {\"a\":\"1\"}: `selector` does not match template `labels`"])]
    #[case::everything(json!({}), &["spec.selector: Invalid value: {}: empty selector is invalid for deployment"])]
    #[case::operator(json!({"matchExpressions": [{"key": "a", "operator": "X"}]}),
        &["spec.selector.matchExpressions[0].operator: Invalid value: \"X\": not a valid selector operator", "spec.selector: Invalid value"])]
    #[case::no_values(json!({"matchExpressions": [{"key": "a", "operator": "In"}]}),
        &["spec.selector.matchExpressions[0].values: Required value: must be specified when `operator` is 'In' or 'NotIn'",
          "spec.selector: Invalid value"])]
    #[case::values(json!({"matchExpressions": [{"key": "a", "operator": "Exists", "values": ["1"]}]}),
        &["spec.selector.matchExpressions[0].values: Forbidden: may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
          "spec.selector: Invalid value"])]
    #[case::key(json!({"matchLabels": {"a b": "1"}}), &["spec.selector.matchLabels: Invalid value: \"a b\"",
        "spec.selector: Invalid value: {\"matchLabels\":{\"a b\":\"1\"}}: invalid label selector"])]
    #[case::expression(json!({"matchExpressions": [{"key": "a b", "operator": "In", "values": ["-"]}]}),
        &["spec.selector.matchExpressions[0].key: Invalid value: \"a b\"", "spec.selector.matchExpressions[0].values[0]: Invalid value: \"-\"",
          "spec.selector: Invalid value"])]
    fn invalid_selectors_are_rejected(#[case] selector: Value, #[case] expected: &[&str]) {
        let template = json!({"metadata": {"labels": {"a": "1"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        let mut object = json!({"spec": {"selector": selector, "template": template}});
        default_common(&mut object);
        let found = messages(&spec_errors(&object));
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (found, expected) in found.iter().zip(expected) {
            assert!(found.starts_with(expected), "{found}\n{expected}");
        }
    }

    #[rstest]
    #[case(json!({"metadata": {"labels": {"a": "1", "b c": "d"}, "annotations": {"e f": "g"}}}),
        &["spec.template.labels: Invalid value: \"b c\"", "spec.template.annotations: Invalid value: \"e f\""])]
    #[case(json!({"spec": {"activeDeadlineSeconds": 5, "restartPolicy": "Never"}}),
        &["spec.template.spec.restartPolicy: Unsupported value: \"Never\": supported values: \"Always\"",
          "spec.template.spec.activeDeadlineSeconds: Forbidden: activeDeadlineSeconds in ReplicaSet is not Supported"])]
    #[case(json!({"spec": {"ephemeralContainers": [{"name": "e", "image": "i"}]}}),
        &["spec.template.spec.ephemeralContainers: Forbidden: ephemeral containers not allowed in pod template"])]
    fn invalid_templates_are_rejected(#[case] change: Value, #[case] expected: &[&str]) {
        let mut template = json!({"metadata": {"labels": {"a": "1"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        for (part, fields) in change.as_object().unwrap() {
            for (field, value) in fields.as_object().unwrap() {
                template[part][field] = value.clone();
            }
        }
        let mut object = json!({"spec": {"selector": {"matchLabels": {"a": "1"}}, "template": template}});
        default_common(&mut object);
        let found = messages(&spec_errors(&object));
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (found, expected) in found.iter().zip(expected) {
            assert!(found.starts_with(expected), "{found}\n{expected}");
        }
    }

    #[test]
    fn status_counts_must_not_be_negative_or_exceed_the_replicas() {
        let object = json!({"status": {"replicas": 1, "readyReplicas": 2, "availableReplicas": 3, "collisionCount": -1}});
        let field_errors =
            status_errors(&object, &["replicas", "collisionCount"], &["readyReplicas", "availableReplicas"]);
        assert_eq!(
            messages(&field_errors),
            [
                "status.collisionCount: Invalid value: -1: must be greater than or equal to 0",
                "status.readyReplicas: Invalid value: 2: cannot be greater than status.replicas",
                "status.availableReplicas: Invalid value: 3: cannot be greater than status.replicas",
                "status.availableReplicas: Invalid value: 3: cannot be greater than readyReplicas",
            ]
        );
    }

    #[test]
    fn a_scale_reads_and_writes_replicas() {
        let mut obj = json!({
            "metadata": {"name": "d", "namespace": "n", "uid": "u", "resourceVersion": "7"},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"a": "1"}}}, "status": {"replicas": 2}
        });
        let mut scale = scale_of(&obj);
        assert_eq!(scale["spec"], json!({"replicas": 3}));
        assert_eq!(scale["status"], json!({"replicas": 2, "selector": "a=1"}));
        scale["spec"] = json!({});
        apply_scale(&mut obj, &scale);
        assert_eq!(obj["spec"]["replicas"], json!(0));
    }
}
