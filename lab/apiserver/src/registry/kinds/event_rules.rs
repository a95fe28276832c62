//! Validates Events. The core/v1 API checks few fields, and the events.k8s.io/v1 API checks all fields. These functions are pure.
//!
//! Events are passed in their stored core/v1 form, and errors use the core/v1 field names, as in kube-apiserver. The rules follow the
//! responses of Kubernetes 1.36.2 and the API reference of `events.k8s.io/v1`.

use serde::Serialize;
use serde_json::Value;
use service_api::errors::{self, BadValue, FieldErrors};
use service_api::meta::IMMUTABLE;
use service_api::names;

use crate::registry::fields::{is_unset, text};

/// The maximum length of `reason`, `action` and `reportingInstance`, in bytes.
const MAX_FIELD_BYTES: usize = 128;
/// The maximum length of a message, in bytes.
const MAX_MESSAGE_BYTES: usize = 1024;

/// Validates an Event of either API. `component` is that API's name for the field with the reporting controller.
pub(super) fn validate(event: &Value, component: &str) -> FieldErrors {
    let mut field_errors = FieldErrors::new();
    let (event_namespace, involved) =
        (text(event, "/metadata/namespace"), text(event, "/involvedObject/namespace"));
    let mut report_wrong_namespace = || {
        field_errors.push(errors::invalid(
            "involvedObject.namespace",
            involved,
            "does not match event.namespace",
        ));
    };
    if is_unset(event.get("eventTime")) {
        // Events about cluster-scoped objects belong in the `default` namespace.
        let expected_namespace = if involved.is_empty() { "default" } else { involved };
        if event_namespace != expected_namespace {
            report_wrong_namespace();
        }
        return field_errors;
    }
    if involved.is_empty() && !matches!(event_namespace, "default" | "kube-system") {
        report_wrong_namespace();
    }
    let required = |field_errors: &mut FieldErrors, field: &str, value: &str| {
        if value.is_empty() {
            field_errors.push(errors::required(field, ""));
        }
    };
    let check_length = |field_errors: &mut FieldErrors, field: &str, value: &str, max_length: usize| {
        if value.len() > max_length {
            field_errors.push(errors::invalid(
                field,
                "",
                format!("can have at most {max_length} characters"),
            ));
        }
    };
    let reporter = text(event, "/reportingComponent");
    required(&mut field_errors, component, reporter);
    for error in names::qualified_name(reporter) {
        field_errors.push(errors::invalid(component, reporter, error));
    }
    for field in ["reportingInstance", "action", "reason"] {
        let value = text(event, &format!("/{field}"));
        required(&mut field_errors, field, value);
        check_length(&mut field_errors, field, value, MAX_FIELD_BYTES);
    }
    check_length(&mut field_errors, "message", text(event, "/message"), MAX_MESSAGE_BYTES);
    field_errors
}

/// Validates a new events.k8s.io/v1 Event, except for its metadata.
pub(super) fn create_errors(event: &Value) -> FieldErrors {
    let mut field_errors = validate(event, "reportingController");
    field_errors.extend(series_errors(event));
    if is_unset(event.get("eventTime")) {
        field_errors.push(errors::required("eventTime", ""));
    }
    let kind = text(event, "/type");
    if !matches!(kind, "Normal" | "Warning") {
        field_errors.push(errors::invalid("type", "", format!("has invalid value: {kind}")));
    }
    // These fields may be set only through the core/v1 API.
    for field in ["firstTimestamp", "lastTimestamp", "count", "source"] {
        if !is_empty(event.get(field)) {
            field_errors.push(errors::invalid(field, "", "needs to be unset"));
        }
    }
    field_errors
}

/// Validates an update of an events.k8s.io/v1 Event, except for its metadata. Only `series` may change.
pub(super) fn update_errors(new: &Value, old: &Value) -> FieldErrors {
    // `reason` is listed twice, because upstream checks it twice.
    const IMMUTABLE_FIELDS: [&str; 14] = [
        "involvedObject",
        "reason",
        "message",
        "source",
        "firstTimestamp",
        "lastTimestamp",
        "count",
        "reason",
        "type",
        "eventTime",
        "action",
        "related",
        "reportingComponent",
        "reportingInstance",
    ];
    let mut field_errors = validate(new, "reportingController");
    if new.get("series") != old.get("series") {
        field_errors.extend(series_errors(new));
    }
    for field in IMMUTABLE_FIELDS {
        let (new, old) = (new.get(field), old.get(field));
        if new == old || is_empty(new) && is_empty(old) {
            continue;
        }
        let reported_field = if field == "reportingComponent" { "reportingController" } else { field };
        field_errors.push(errors::invalid(
            reported_field,
            bad_value(field, new.unwrap_or(&Value::Null)),
            IMMUTABLE,
        ));
    }
    field_errors
}

/// A series must have a count of at least 2 and a last observed time.
fn series_errors(event: &Value) -> FieldErrors {
    let mut field_errors = FieldErrors::new();
    let Some(series) = event.get("series").filter(|series| !series.is_null()) else { return field_errors };
    if series["count"].as_i64().unwrap_or_default() < 2 {
        field_errors.push(errors::invalid("series.count", "", "should be at least 2"));
    }
    if is_unset(series.get("lastObservedTime")) {
        field_errors.push(errors::required("series.lastObservedTime", ""));
    }
    field_errors
}

/// Whether the value is Go's zero value, which a Go client sends for a field that it does not set.
fn is_empty(value: Option<&Value>) -> bool {
    match value {
        None | Some(Value::Null) => true,
        Some(Value::String(text)) => text.is_empty(),
        Some(Value::Number(number)) => number.as_i64() == Some(0),
        Some(Value::Object(members)) => members.values().all(|member| is_empty(Some(member))),
        Some(_) => false,
    }
}

/// Formats a value for an error message. Like upstream, it prints structs with their Go field names.
fn bad_value(field: &str, value: &Value) -> BadValue {
    let part = |name: &str| text(value, &format!("/{name}")).to_owned();
    match (field, value) {
        ("involvedObject" | "related", _) => BadValue::json(&Reference {
            kind: part("kind"),
            namespace: part("namespace"),
            name: part("name"),
            uid: part("uid"),
            api_version: part("apiVersion"),
            resource_version: part("resourceVersion"),
            field_path: part("fieldPath"),
        }),
        ("source", _) => BadValue::json(&Source { component: part("component"), host: part("host") }),
        (_, Value::String(text)) => BadValue::from(text.as_str()),
        (_, value) => BadValue::json(value),
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Reference {
    kind: String,
    namespace: String,
    name: String,
    #[serde(rename = "UID")]
    uid: String,
    #[serde(rename = "APIVersion")]
    api_version: String,
    resource_version: String,
    field_path: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Source {
    component: String,
    host: String,
}

/// The expected messages are responses of Kubernetes 1.36.2.
#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    fn event() -> Value {
        json!({
            "metadata": {"name": "e", "namespace": "default"}, "eventTime": "2026-01-01T00:00:00.000000Z",
            "type": "Normal", "reason": "R", "action": "A", "reportingComponent": "a.b/c", "reportingInstance": "x",
            "involvedObject": {"kind": "Pod", "namespace": "default", "name": "p"}, "source": {},
            "firstTimestamp": null, "lastTimestamp": null,
        })
    }

    fn event_with(field: &str, value: &Value) -> Value {
        let mut event = event();
        event[field] = value.clone();
        event
    }

    fn messages(field_errors: &FieldErrors) -> Vec<String> {
        field_errors.iter().map(ToString::to_string).collect()
    }

    #[rstest]
    #[case("reason", json!(""), &["reason: Required value"])]
    #[case("action", json!(""), &["action: Required value"])]
    #[case("type", json!("Foo"), &[r#"type: Invalid value: "": has invalid value: Foo"#])]
    #[case("eventTime", Value::Null, &["eventTime: Required value"])]
    #[case("reportingInstance", json!(""), &["reportingInstance: Required value"])]
    #[case("message", json!("n".repeat(1025)), &[r#"message: Invalid value: "": can have at most 1024 characters"#])]
    #[case("reason", json!("n".repeat(129)), &[r#"reason: Invalid value: "": can have at most 128 characters"#])]
    #[case("count", json!(3), &[r#"count: Invalid value: "": needs to be unset"#])]
    #[case("source", json!({"component": "x"}), &[r#"source: Invalid value: "": needs to be unset"#])]
    #[case("series", json!({"count": 2}), &["series.lastObservedTime: Required value"])]
    #[case(
        "series", json!({"count": 1, "lastObservedTime": "2026-01-01T00:00:00.000000Z"}),
        &[r#"series.count: Invalid value: "": should be at least 2"#]
    )]
    #[case("involvedObject", json!({"kind": "Node", "name": "n"}), &[])]
    fn create_validates_each_field(#[case] field: &str, #[case] value: Value, #[case] expected: &[&str]) {
        assert_eq!(messages(&create_errors(&event_with(field, &value))), expected);
    }

    #[rstest]
    #[case("type", json!("Warning"), r#"type: Invalid value: "Warning": field is immutable"#)]
    #[case("message", json!("new"), r#"message: Invalid value: "new": field is immutable"#)]
    #[case("reportingComponent", json!("x/y"), r#"reportingController: Invalid value: "x/y": field is immutable"#)]
    #[case("count", json!(3), "count: Invalid value: 3: field is immutable")]
    #[case(
        "source", json!({"component": "x"}), r#"source: Invalid value: {"Component":"x","Host":""}: field is immutable"#
    )]
    #[case(
        "related", json!({"kind": "x", "name": "y"}),
        r#"related: Invalid value: {"Kind":"x","Namespace":"","Name":"y","UID":"","APIVersion":"","ResourceVersion":"","FieldPath":""}: field is immutable"#
    )]
    fn update_rejects_changes_of_immutable_fields(
        #[case] field: &str,
        #[case] value: Value,
        #[case] expected: &str,
    ) {
        assert_eq!(messages(&update_errors(&event_with(field, &value), &event())), [expected]);
    }

    #[test]
    fn update_may_add_a_series() {
        let series = json!({"count": 2, "lastObservedTime": "2026-01-01T00:00:00.000000Z"});
        assert_eq!(messages(&update_errors(&event_with("series", &series), &event())), [""; 0]);
    }

    #[rstest]
    #[case("shop", "shop", true)]
    #[case("default", "", true)]
    #[case("shop", "", false)]
    #[case("shop", "other", false)]
    fn an_event_must_be_in_the_namespace_of_its_object(
        #[case] event_namespace: &str,
        #[case] involved: &str,
        #[case] is_valid: bool,
    ) {
        let event =
            json!({"metadata": {"namespace": event_namespace}, "involvedObject": {"namespace": involved}});
        assert_eq!(validate(&event, "reportingComponent").is_empty(), is_valid);
    }
}
