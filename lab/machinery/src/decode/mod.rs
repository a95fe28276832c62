//! Decodes JSON, YAML and protobuf request bodies into typed objects. It detects unknown fields, duplicate fields and type errors, and
//! normalizes the object as a round trip through Go's types would.
//!
//! The module does no I/O. It uses the schema of a kind, but does not apply the kind's validation or defaulting rules.

use std::borrow::Cow;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use serde_json::Value;
use service_api::cut::cut_to;
use service_api::status::MAX_MESSAGE;

use crate::protobuf::{self, BodyError};
use crate::schema::KindSchema;

mod cursor;
mod foreign;
pub mod quantity;
pub mod scan;
pub(crate) mod time;
pub(crate) mod typed;
mod yaml;

pub(crate) use foreign::is_version_of;
pub use typed::base64_error;
pub use yaml::to_json as yaml_to_json;
pub(crate) use yaml::warning as yaml_warning;

/// The syntax of a request body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Media {
    /// `application/json`.
    Json,
    /// `application/yaml`.
    Yaml,
    /// `application/vnd.kubernetes.protobuf`.
    Protobuf,
}

/// The query parameter `fieldValidation`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldValidation {
    /// Unknown and duplicate fields are dropped silently.
    Ignore,
    /// Unknown and duplicate fields are dropped and reported in `Warning` headers.
    #[default]
    Warn,
    /// Unknown and duplicate fields are an error.
    Strict,
}

/// A decoded object and the warnings for the client.
#[derive(Clone, Debug, PartialEq)]
pub struct Decoded {
    /// The object as Go would serialize it after decoding, with `apiVersion` and `kind` filled in.
    pub value: Value,
    /// The messages for `Warning` headers.
    pub warnings: Vec<String>,
}

/// Decodes a body into an object of `kind`.
///
/// The body may omit `apiVersion` and `kind`. In the result, both fields always have the values from the schema.
///
/// # Errors
/// Returns the API server's 400 `Status` if the body is not an object of this kind.
pub fn decode(
    kind: &'static KindSchema,
    body: &[u8],
    media: Media,
    validation: FieldValidation,
) -> Result<Decoded, Box<Status>> {
    let unrecognized = |error: &dyn std::fmt::Display| unrecognized(kind, body, error);
    let (text, mut strict_errors) = as_json(kind, body, media)?;
    let text = &*text;
    let type_meta_error = |e: &dyn std::fmt::Display| {
        unrecognized(&format_args!("couldn't get version/kind; json parse error: {e}"))
    };
    scan::check(text).map_err(|e| type_meta_error(&e))?;
    let (api_version, sent_kind) = typed::type_meta(text).map_err(|e| type_meta_error(&e))?;
    if api_version.matches('/').count() > 1 {
        return Err(unrecognized(&format_args!("unexpected GroupVersion string: {api_version}")));
    }
    let declared = foreign::declared_kind(kind, &api_version, &sent_kind);
    let cannot_handle = |error: &dyn std::fmt::Display| cannot_handle(&declared, kind, error);
    foreign::check(kind, &declared).map_err(|e| match e {
        // A body of another kind is first decoded as the kind that it declares, so that a type error is reported before the mismatch of
        // kinds.
        foreign::KindMismatch::Kind(message) => {
            match declared.schema().map(|other| typed::read(other.root(), text)) {
                Some(Err(fault)) => cannot_handle(&fault),
                _ => cannot_handle(&message),
            }
        }
        foreign::KindMismatch::Version(message) => bad_request(message),
    })?;
    let (map, findings) = typed::read(kind.root(), text).map_err(|e| cannot_handle(&e))?;
    strict_errors.extend(findings.strict);
    if validation == FieldValidation::Strict && !strict_errors.is_empty() {
        return Err(cannot_handle(&format_args!("strict decoding error: {}", strict_errors.join(", "))));
    }
    if validation == FieldValidation::Ignore {
        strict_errors.clear();
    }
    let warnings = strict_errors.into_iter().map(yaml_warning).collect();
    Ok(Decoded { value: with_type_meta(kind, map), warnings })
}

/// Returns the error for a body whose kind cannot be determined.
fn unrecognized(kind: &KindSchema, body: &[u8], error: &dyn std::fmt::Display) -> Box<Status> {
    bad_request(format!(
        "the object provided is unrecognized (must be of type {}): {error} ({})",
        kind.kind,
        body_excerpt(body)
    ))
}

/// Returns the error for a body that does not match its declared kind, or whose kind does not match the resource.
fn cannot_handle(
    declared: &foreign::DeclaredKind,
    kind: &KindSchema,
    error: &dyn std::fmt::Display,
) -> Box<Status> {
    bad_request(format!(
        "{} in version {:?} cannot be handled as a {}: {error}",
        declared.kind, declared.version, kind.kind
    ))
}

/// JSON text, and the strict decoding errors found while converting the body to JSON.
type JsonWithErrors<'a> = (Cow<'a, [u8]>, Vec<String>);

/// Converts a body to JSON. Also returns the strict decoding errors of the original format.
fn as_json<'a>(kind: &KindSchema, body: &'a [u8], media: Media) -> Result<JsonWithErrors<'a>, Box<Status>> {
    match media {
        Media::Json => Ok((Cow::Borrowed(body), Vec::new())),
        Media::Yaml => {
            let (json, duplicates) = yaml::to_json(body).map_err(|e| unrecognized(kind, body, &e))?;
            Ok((Cow::Owned(json), duplicates))
        }
        Media::Protobuf if kind.is_untyped() || kind.kind == "CustomResourceDefinition" => {
            Err(Box::new(service_api::status::unsupported_media_type(&[
                "application/json",
                "application/yaml",
            ])))
        }
        Media::Protobuf => {
            let value = protobuf::to_json(body, kind.api_version, kind.kind).map_err(|e| match e {
                BodyError::Envelope(fault) => unrecognized(kind, body, &fault),
                BodyError::Object { api_version, kind: sent, fault } => {
                    cannot_handle(&foreign::declared_kind(kind, &api_version, &sent), kind, &fault)
                }
            })?;
            Ok((Cow::Owned(value.to_string().into_bytes()), Vec::new()))
        }
    }
}

/// Normalizes an already parsed object, as a round trip through Go's types would.
///
/// # Errors
/// Returns Go's error message for the first value that does not match its type.
pub fn normalise(kind: &'static KindSchema, object: &Value) -> Result<Value, String> {
    let text = serde_json::to_vec(object).map_err(|e| e.to_string())?;
    let (map, _) = typed::read(kind.root(), &text).map_err(|e| e.to_string())?;
    Ok(with_type_meta(kind, map))
}

/// The maximum nesting depth of a patch. The limit ensures that parsing cannot exhaust a thread's stack.
const MAX_VALUE_DEPTH: usize = 127;

/// Parses any JSON value. As in Go, invalid UTF-8 is replaced.
///
/// # Errors
/// Returns the message of the parse error.
pub(crate) fn value(text: &[u8]) -> Result<Value, String> {
    scan::check(text).map_err(|e| e.to_string())?;
    serde_json::from_str(&String::from_utf8_lossy(text)).map_err(|error| {
        let error_text = error.to_string();
        if error_text.starts_with("recursion limit exceeded") {
            return format!("exceeded max depth of {MAX_VALUE_DEPTH}");
        }
        error_text
    })
}

/// Sets `apiVersion` and `kind`.
pub fn with_type_meta(kind: &'static KindSchema, mut map: serde_json::Map<String, Value>) -> Value {
    map.insert("apiVersion".to_owned(), kind.api_version.into());
    map.insert("kind".to_owned(), kind.kind.into());
    Value::Object(map)
}

/// Returns a 400 `Status`.
pub(crate) fn bad_request(message: impl Into<String>) -> Box<Status> {
    failure(400, "BadRequest", message)
}

/// Returns a failure `Status` with a code, a reason (which may be empty) and a message.
///
/// The message is truncated, because it may quote a large part of the request.
pub(crate) fn failure(code: i32, reason: &str, message: impl Into<String>) -> Box<Status> {
    let message = message.into();
    Box::new(Status {
        status: Some("Failure".to_owned()),
        code: Some(code),
        reason: (!reason.is_empty()).then(|| reason.to_owned()),
        message: Some(cut_to(&message, MAX_MESSAGE).into_owned()),
        ..Status::default()
    })
}

/// Quotes an unreadable body as upstream does: the first 30 bytes, as text if the body starts with `{` and in hex otherwise.
fn body_excerpt(body: &[u8]) -> String {
    const MAX: usize = 30;
    let head = body.get(..MAX).unwrap_or(body);
    let shown = match body.first() {
        None => return "<empty>".to_owned(),
        Some(b'{') => String::from_utf8_lossy(head).into_owned(),
        Some(_) => hex(head),
    };
    if body.len() > MAX { format!("{shown} ...") } else { shown }
}

fn hex(bytes: &[u8]) -> String {
    const DIGITS: [char; 16] =
        ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', 'a', 'b', 'c', 'd', 'e', 'f'];
    bytes.iter().flat_map(|b| [DIGITS[usize::from(b >> 4)], DIGITS[usize::from(b & 15)]]).collect()
}

#[cfg(test)]
mod tests;
