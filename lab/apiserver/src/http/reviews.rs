//! Evaluates token, subject and access reviews, as used by `kubectl auth whoami` and `kubectl auth can-i`.
//!
//! These functions are pure: the result depends on the review, the caller and the rules of [`super::authorize`], and nothing is
//! stored. They follow the API references of `authentication.k8s.io/v1` and `authorization.k8s.io/v1`.

use jiff::Timestamp;
use k8s_openapi::api::authorization::v1::{NonResourceAttributes, ResourceAttributes};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Deserialize as _;
use serde_json::{Map, Value, json};
use service_api::errors::{self, BadValue, FieldErrors, Path};
use service_api::{names, status};

use crate::registry::error::ApiError;
use crate::registry::fields::text;
use crate::registry::object::{meta, time_text};
use crate::registry::resource_info::Review;

use super::auth::Token;
use super::authorize::{self, Action};
use super::caller::Caller;

/// The context in which a review is evaluated.
pub(crate) struct ReviewContext<'a> {
    /// The user who sent the request.
    pub(crate) caller: &'a Caller,
    /// The server's token.
    pub(crate) token: &'a Token,
    /// The time of the request.
    pub(crate) now: Timestamp,
}

/// Evaluates a decoded review and returns it with its `status`.
///
/// # Errors
/// 400 if the review lacks its token or namespace, and 422 if it is invalid.
pub(crate) fn evaluate(
    review: Review,
    submitted: Value,
    review_context: &ReviewContext<'_>,
) -> Result<Value, ApiError> {
    match review {
        Review::Token => review_token(submitted, review_context.token),
        Review::SelfSubject => {
            let mut response = empty_review(&submitted);
            response["metadata"] = json!({ "creationTimestamp": time_text(review_context.now) });
            response["status"] = json!({ "userInfo": review_context.caller.user_info() });
            Ok(response)
        }
        Review::SelfSubjectRules => {
            if text(&submitted, "/spec/namespace").is_empty() {
                return Err(ApiError::bad_request("no namespace on request"));
            }
            let mut response = empty_review(&submitted);
            response["spec"] = json!({});
            response["status"] = authorize::rules(review_context.caller);
            Ok(response)
        }
        Review::SelfSubjectAccess => review_access(
            submitted,
            |_| review_context.caller.clone(),
            |submitted| validate_spec(submitted, false),
        ),
        Review::SubjectAccess => {
            review_access(submitted, subject, |submitted| validate_spec(submitted, true))
        }
        Review::LocalSubjectAccess => review_access(submitted, subject, |submitted| {
            let mut field_errors = validate_spec(submitted, true);
            field_errors.extend(validate_local_review(submitted));
            field_errors
        }),
    }
}

/// Returns an object with only `kind` and `apiVersion`. For some reviews, upstream responds with such a new object instead of the
/// submitted review.
fn empty_review(submitted: &Value) -> Value {
    json!({ "kind": submitted["kind"], "apiVersion": submitted["apiVersion"], "metadata": {} })
}

fn review_token(mut submitted: Value, server_token: &Token) -> Result<Value, ApiError> {
    let token = text(&submitted, "/spec/token");
    if token.is_empty() {
        return Err(ApiError::bad_request("token is required for TokenReview in authentication"));
    }
    let audiences = submitted.pointer("/spec/audiences").cloned();
    submitted["status"] = if server_token.admits(token) {
        let mut status = json!({ "authenticated": true, "user": Caller::admin().user_info() });
        // The token is valid for every audience.
        if let Some(audiences) = audiences.filter(|list| list.as_array().is_some_and(|list| !list.is_empty()))
        {
            status["audiences"] = audiences;
        }
        status
    } else {
        json!({ "user": {}, "error": "invalid bearer token" })
    };
    Ok(submitted)
}

fn review_access(
    mut submitted: Value,
    subject_of: impl FnOnce(&Value) -> Caller,
    validate: impl FnOnce(&Value) -> FieldErrors,
) -> Result<Value, ApiError> {
    let field_errors = validate(&submitted);
    if !field_errors.is_empty() {
        return Err(status::invalid("authorization.k8s.io", "", "", field_errors).into());
    }
    let decision = authorize::decide(&subject_of(&submitted), &action(&submitted));
    let mut response = json!({ "allowed": decision.is_some() });
    if let Some(reason) = decision.as_ref().map(authorize::Grant::reason).filter(|reason| !reason.is_empty())
    {
        response["reason"] = json!(reason);
    }
    submitted["status"] = response;
    Ok(submitted)
}

/// Returns the user that an access review is about.
fn subject(submitted: &Value) -> Caller {
    let list = |value: Option<&Value>| -> Vec<String> {
        let items = value.and_then(Value::as_array).into_iter().flatten();
        items.filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let extra = submitted.pointer("/spec/extra").and_then(Value::as_object);
    Caller {
        username: text(submitted, "/spec/user").to_owned(),
        uid: text(submitted, "/spec/uid").to_owned(),
        groups: list(submitted.pointer("/spec/groups")),
        extra: extra.into_iter().flatten().map(|(key, values)| (key.clone(), list(Some(values)))).collect(),
    }
}

/// Returns the action that an access review is about.
fn action(submitted: &Value) -> Action {
    let part = |field: &str| text(submitted, &format!("/spec/resourceAttributes/{field}")).to_owned();
    if spec_field(submitted, "resourceAttributes").is_some() {
        Action::Resource {
            verb: part("verb"),
            group: part("group"),
            resource: part("resource"),
            subresource: part("subresource"),
            namespace: part("namespace"),
            name: part("name"),
        }
    } else {
        Action::Path {
            verb: text(submitted, "/spec/nonResourceAttributes/verb").to_owned(),
            path: text(submitted, "/spec/nonResourceAttributes/path").to_owned(),
        }
    }
}

fn spec_field<'a>(submitted: &'a Value, field: &str) -> Option<&'a Value> {
    submitted.get("spec")?.get(field).filter(|value| !value.is_null())
}

/// Validates the fields that all access reviews share. If `requires_subject` is set, the review must name a user or a group.
fn validate_spec(submitted: &Value, requires_subject: bool) -> FieldErrors {
    let path = Path::root("spec");
    let (resource, non_resource) =
        (spec_field(submitted, "resourceAttributes"), spec_field(submitted, "nonResourceAttributes"));
    let mut field_errors = FieldErrors::new();
    match (resource, non_resource) {
        (Some(_), Some(non_resource)) => {
            let detail = "cannot be specified in combination with resourceAttributes";
            field_errors.push(errors::invalid(
                path.child("nonResourceAttributes"),
                internal_form(non_resource),
                detail,
            ));
        }
        (None, None) => {
            let detail = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
            field_errors.push(errors::invalid(path.child("resourceAttributes"), BadValue::Null, detail));
        }
        _ => {}
    }
    let groups = submitted.pointer("/spec/groups").and_then(Value::as_array);
    if requires_subject && text(submitted, "/spec/user").is_empty() && groups.is_none_or(Vec::is_empty) {
        field_errors.push(errors::invalid(
            path.child("user"),
            "",
            "at least one of user or group must be specified",
        ));
    }
    if let Some(attributes) = resource.and_then(|value| ResourceAttributes::deserialize(value).ok()) {
        field_errors.extend(validate_selectors(&attributes, &path.child("resourceAttributes")));
    }
    let allowed_fields: &[&str] =
        if submitted["kind"] == "LocalSubjectAccessReview" { &["namespace"] } else { &[] };
    let rest = metadata_except(submitted, allowed_fields);
    if !rest.is_empty() {
        let detail =
            if allowed_fields.is_empty() { "must be empty" } else { "must be empty except for namespace" };
        let shown = ObjectMeta::deserialize(&submitted["metadata"]).map(|metadata| BadValue::json(&metadata));
        field_errors.push(errors::invalid("metadata", shown.unwrap_or(BadValue::Null), detail));
    }
    field_errors
}

/// Formats non-resource attributes as upstream prints them in errors. Upstream's internal type has no JSON tags, so the Go field
/// names appear.
fn internal_form(value: &Value) -> BadValue {
    let NonResourceAttributes { path, verb } = NonResourceAttributes::deserialize(value).unwrap_or_default();
    let quoted = |text: Option<String>| Value::String(text.unwrap_or_default()).to_string();
    BadValue::Json(format!("{{\"Path\":{},\"Verb\":{}}}", quoted(path), quoted(verb)))
}

/// Returns the non-empty metadata fields, except `managedFields` and the fields named in `allowed_fields`.
fn metadata_except(submitted: &Value, allowed_fields: &[&str]) -> Map<String, Value> {
    let mut rest = submitted["metadata"].as_object().cloned().unwrap_or_default();
    rest.retain(|name, value| {
        name != "managedFields" && !allowed_fields.contains(&name.as_str()) && !is_empty(value)
    });
    rest
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
        _ => false,
    }
}

/// Validates that a LocalSubjectAccessReview is about resources in its own namespace.
fn validate_local_review(submitted: &Value) -> FieldErrors {
    let mut field_errors = FieldErrors::new();
    let namespace = text(submitted, "/spec/resourceAttributes/namespace");
    if spec_field(submitted, "resourceAttributes").is_some() && namespace != meta(submitted, "namespace") {
        let detail = "must match metadata.namespace";
        field_errors.push(errors::invalid("spec.resourceAttributes.namespace", namespace, detail));
    }
    if let Some(non_resource) = spec_field(submitted, "nonResourceAttributes") {
        let detail = "disallowed on this kind of request";
        field_errors.push(errors::invalid("spec.nonResourceAttributes", internal_form(non_resource), detail));
    }
    field_errors
}

/// Validates the field and label selectors of an access review.
fn validate_selectors(attributes: &ResourceAttributes, path: &Path) -> FieldErrors {
    let mut field_errors = FieldErrors::new();
    if let Some(selector) = &attributes.field_selector {
        let path = path.child("fieldSelector");
        let list = selector.requirements.as_deref().unwrap_or_default();
        field_errors.extend(validate_selector_form(selector.raw_selector.as_deref(), list.len(), &path));
        for (position, requirement) in list.iter().enumerate() {
            let path = path.child("requirements").index(position);
            if requirement.key.is_empty() {
                field_errors.push(errors::required(path.child("key"), "must be specified"));
            }
            field_errors.extend(validate_values(&requirement.operator, requirement.values.as_deref(), &path));
        }
    }
    if let Some(selector) = &attributes.label_selector {
        let path = path.child("labelSelector");
        let list = selector.requirements.as_deref().unwrap_or_default();
        field_errors.extend(validate_selector_form(selector.raw_selector.as_deref(), list.len(), &path));
        for (position, requirement) in list.iter().enumerate() {
            let path = path.child("requirements").index(position);
            field_errors.extend(validate_values(&requirement.operator, requirement.values.as_deref(), &path));
            let key = names::qualified_name(&requirement.key).into_iter();
            field_errors.extend(
                key.map(|detail| errors::invalid(path.child("key"), requirement.key.as_str(), detail)),
            );
            for (position, value) in requirement.values.iter().flatten().enumerate() {
                let path = path.child("values").index(position);
                let reasons = names::label_value(value).into_iter();
                field_errors.extend(reasons.map(|detail| errors::invalid(&path, value.as_str(), detail)));
            }
        }
    }
    field_errors
}

/// A selector must have exactly one of `rawSelector` and `requirements`.
fn validate_selector_form(raw: Option<&str>, requirements: usize, path: &Path) -> FieldErrors {
    match (raw.filter(|text| !text.is_empty()), requirements) {
        (Some(text), 1..) => {
            let detail = "may not specified at the same time as requirements";
            errors::invalid(path.child("rawSelector"), text, detail).into()
        }
        (None, 0) => {
            let detail = format!("when {path} is specified, requirements or rawSelector is required");
            errors::required(path.child("requirements"), detail).into()
        }
        _ => FieldErrors::new(),
    }
}

fn validate_values(operator: &str, values: Option<&[String]>, path: &Path) -> FieldErrors {
    let path = path.child("values");
    match (operator, values.unwrap_or_default().is_empty()) {
        ("In" | "NotIn", true) => {
            errors::required(path, "must be specified when `operator` is 'In' or 'NotIn'").into()
        }
        ("Exists" | "DoesNotExist", false) => {
            errors::forbidden(path, "may not be specified when `operator` is 'Exists' or 'DoesNotExist'")
                .into()
        }
        _ => FieldErrors::new(),
    }
}
