//! The four patch types. Each type is a pure function from the live object and the patch to the new object.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Status, StatusCause, StatusDetails};
use serde_json::Value;
use service_api::cut::cut_to;

use crate::decode::{self, Decoded, FieldValidation, failure, typed};
use crate::managed_fields::clone_without_managed_fields;
use crate::schema::KindSchema;

pub mod apply;
mod directive;
mod go;
mod json;
mod merge;
mod operations;
mod strategic;
mod structured;

/// The patch types other than server-side apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchForm {
    /// `application/json-patch+json` (RFC 6902).
    Json,
    /// `application/merge-patch+json` (RFC 7386).
    Merge,
    /// `application/strategic-merge-patch+json`.
    Strategic,
}

/// Applies a patch to `live` and decodes the result as `kind`.
///
/// The result is normalized as a round trip through Go's types would normalize it, but has no defaults yet. It has the `managedFields` of
/// `live`, unless the patch changes them.
///
/// # Errors
/// Returns the API server's `Status`: 400 if the patch cannot be parsed, and 422 if it cannot be applied or the result is not an object of
/// this kind.
pub fn patch(
    kind: &'static KindSchema,
    live: &Value,
    form: PatchForm,
    body: &[u8],
    validation: FieldValidation,
) -> Result<Decoded, Box<Status>> {
    // `managedFields` can make up most of the object. Unless the patch mentions them, they are left out while patching and restored
    // afterwards.
    let mentions_managed_fields =
        body.windows(MANAGED_FIELDS.len()).any(|window| window == MANAGED_FIELDS.as_bytes());
    if mentions_managed_fields {
        return apply_and_decode(kind, live, form, body, validation);
    }
    let mut decoded = apply_and_decode(kind, &clone_without_managed_fields(live), form, body, validation)?;
    if let (Some(managed), Some(metadata)) = (
        live["metadata"].get(MANAGED_FIELDS),
        decoded.value.get_mut("metadata").and_then(Value::as_object_mut),
    ) {
        metadata.insert(MANAGED_FIELDS.to_owned(), managed.clone());
    }
    Ok(decoded)
}

const MANAGED_FIELDS: &str = "managedFields";

fn apply_and_decode(
    kind: &'static KindSchema,
    live: &Value,
    form: PatchForm,
    body: &[u8],
    validation: FieldValidation,
) -> Result<Decoded, Box<Status>> {
    match form {
        PatchForm::Json => {
            let (patched, findings) = json::apply(live, body, validation)?;
            check_type_unchanged(kind, &patched)?;
            decode_patched(kind, &patched, findings, validation, &ToString::to_string, ToString::to_string)
        }
        PatchForm::Merge => {
            let (patched, duplicates) = merge::apply(live, body, validation)?;
            check_type_unchanged(kind, &patched)?;
            decode_patched(kind, &patched, duplicates, validation, &ToString::to_string, ToString::to_string)
        }
        PatchForm::Strategic => {
            let (patch, duplicates) = strategic::read(body, validation)?;
            let format_object = |_: &Value| go::text(&serde_json::from_slice(body).unwrap_or_default());
            let patched = strategic::apply(kind, live, patch)?;
            decode_patched(
                kind,
                &patched,
                duplicates,
                validation,
                &format_object,
                typed::TypeError::map_conversion_message,
            )
        }
    }
}

/// Decodes the patched object. `strict_errors` has the messages about unknown and duplicate fields in the patch itself.
/// `format_object` formats the object for an error message, and `format_type_error` formats a type error.
fn decode_patched(
    kind: &'static KindSchema,
    patched: &Value,
    mut strict_errors: Vec<String>,
    validation: FieldValidation,
    format_object: &dyn Fn(&Value) -> String,
    format_type_error: fn(&typed::TypeError) -> String,
) -> Result<Decoded, Box<Status>> {
    let invalid = |fault: &str| invalid_patch(&format_object(patched), fault);
    let json = serde_json::to_vec(patched).map_err(|e| failure(500, "InternalError", e.to_string()))?;
    let (map, mut findings) = typed::read(kind.root(), &json).map_err(|e| invalid(&format_type_error(&e)))?;
    findings.strict.sort_unstable();
    strict_errors.extend(findings.strict);
    match validation {
        FieldValidation::Strict if !strict_errors.is_empty() => {
            return Err(invalid(&format!("strict decoding error: {}", strict_errors.join(", "))));
        }
        FieldValidation::Ignore => strict_errors.clear(),
        _ => {}
    }
    Ok(Decoded { value: decode::with_type_meta(kind, map), warnings: strict_errors })
}

/// Checks that the patch did not change `apiVersion` or `kind`. If the patch removes `kind`, the object keeps its original kind. Strategic
/// merge patches are not checked, because upstream applies them to an object whose type is fixed.
fn check_type_unchanged(kind: &KindSchema, patched: &Value) -> Result<(), Box<Status>> {
    let text = |field: &str| patched.get(field).and_then(Value::as_str).unwrap_or_default();
    let (api_version, sent) = (text("apiVersion"), text("kind"));
    let fault = if !sent.is_empty() && sent != kind.kind {
        format!("unable to decode {api_version:?} {sent} into a {}", kind.kind)
    } else if api_version != kind.api_version {
        format!(
            "no kind {:?} is registered for version {api_version:?} in scheme \"pkg/api/legacyscheme/scheme.go:30\"",
            kind.kind
        )
    } else {
        return Ok(());
    };
    Err(invalid_patch(&patched.to_string(), &fault))
}

/// An error message quotes at most this many bytes of an object.
const MAX_QUOTED: usize = 8 << 10;

/// Returns the 422 for a patched object that cannot be decoded as the expected kind.
fn invalid_patch(object_text: &str, fault: &str) -> Box<Status> {
    let message =
        format!("Invalid value: {:?}: {}", cut_to(object_text, MAX_QUOTED), cut_to(fault, MAX_QUOTED));
    let mut status = failure(422, "Invalid", format!(" \"\" is invalid: patch: {message}"));
    status.details = Some(StatusDetails {
        causes: Some(vec![StatusCause {
            field: Some("patch".to_owned()),
            message: Some(message),
            reason: Some("FieldValueInvalid".to_owned()),
        }]),
        ..StatusDetails::default()
    });
    status
}

/// An error in one field of a patch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PatchFieldError {
    /// The field, such as `spec.ports`. It may be empty.
    pub(crate) field: String,
    /// The `reason` of the error's `StatusCause`, such as `FieldValueInvalid`.
    pub(crate) reason: &'static str,
    /// The error message.
    pub(crate) detail: String,
}

/// Returns a 422 for invalid fields in a patch. Upstream sends the same message as an internal error (500). This API server uses 422
/// because the user can correct the fields, and clients must not retry the same request.
pub(crate) fn user_error(
    kind: &KindSchema,
    name: &str,
    message: String,
    faults: Vec<PatchFieldError>,
) -> Box<Status> {
    let mut status = failure(422, "Invalid", message);
    let non_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let causes = faults.into_iter().map(|fault| StatusCause {
        field: non_empty(&fault.field),
        message: Some(fault.detail),
        reason: Some(fault.reason.to_owned()),
    });
    status.details = Some(StatusDetails {
        causes: Some(causes.collect()),
        group: non_empty(kind.group),
        kind: non_empty(kind.kind),
        name: non_empty(name),
        ..StatusDetails::default()
    });
    status
}

/// Returns upstream's 422 for a patch that cannot be applied. The message does not say why the patch failed.
fn not_applicable() -> Box<Status> {
    Box::new(service_api::status::rejected_request())
}

/// Returns Go's name for the type of a JSON value.
fn go_kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

#[cfg(test)]
mod tests;
