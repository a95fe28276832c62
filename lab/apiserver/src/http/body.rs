//! Reads request bodies up to the size limit, and checks that the verb supports their media type.

use axum::body::Body;
use bytes::Bytes;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use serde_json::Value;
use service_api::status;

use crate::decode::{self, Media};
use crate::patch::PatchForm;
use crate::protobuf::{self, BodyError};
use crate::registry::error::ApiError;

use super::negotiate::media_type;

/// The largest body that is read, in bytes.
pub(crate) const LIMIT: usize = 3 * 1024 * 1024;

/// The maximum number of bytes beyond [`LIMIT`] that are read and discarded before the response is sent.
const MAX_DISCARDED: usize = 64 * 1024 * 1024;

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

/// The type of a patch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PatchKind {
    /// JSON, merge or strategic merge patch.
    Change(PatchForm),
    /// Server-side apply.
    Apply,
}

/// Reads a whole body.
///
/// # Errors
/// 413 if it exceeds [`LIMIT`], and 400 if the client aborts the request.
pub(crate) async fn read(mut body: Body) -> Result<Bytes, ApiError> {
    match Limited::new(&mut body, LIMIT).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            discard(body).await;
            Err(status::request_entity_too_large(LIMIT).into())
        }
        Err(error) => Err(ApiError::bad_request(format!("unable to read the request body: {error}"))),
    }
}

/// Reads and discards the rest of a body. A client misses the response if the stream is closed while the client is still sending.
async fn discard(mut body: Body) {
    let mut remaining = MAX_DISCARDED;
    while let Some(Ok(frame)) = body.frame().await {
        let Some(rest) = remaining.checked_sub(frame.data_ref().map_or(0, Bytes::len)) else { return };
        remaining = rest;
    }
}

fn content_type(headers: &HeaderMap) -> &str {
    media_type(headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()))
}

/// Returns the encoding of the body of a POST, PUT or DELETE.
///
/// # Errors
/// 415 for an unsupported media type.
pub(crate) fn media(headers: &HeaderMap) -> Result<Media, ApiError> {
    match content_type(headers).to_ascii_lowercase().as_str() {
        "" | "application/json" | "*/*" => Ok(Media::Json),
        "application/yaml" => Ok(Media::Yaml),
        PROTOBUF => Ok(Media::Protobuf),
        _ => Err(status::unsupported_media_type(&["application/json", "application/yaml", PROTOBUF]).into()),
    }
}

/// Parses a body without checking its fields. `api_version` and `kind` are used if a protobuf body does not name its type.
///
/// # Errors
/// A message that explains why the body cannot be parsed.
pub(crate) fn value(bytes: &[u8], media: Media, api_version: &str, kind: &str) -> Result<Value, String> {
    let json = |text: &[u8]| {
        let parse_error =
            |error: &dyn std::fmt::Display| format!("couldn't get version/kind; json parse error: {error}");
        decode::scan::check(text).map_err(|error| parse_error(&error))?;
        serde_json::from_slice(text).map_err(|error| parse_error(&error))
    };
    match media {
        Media::Json => json(bytes),
        Media::Yaml => json(&decode::yaml_to_json(bytes)?.0),
        Media::Protobuf => {
            protobuf::to_json(bytes, api_version, kind).map_err(|unreadable| match unreadable {
                BodyError::Envelope(fault) | BodyError::Object { fault, .. } => fault.to_string(),
            })
        }
    }
}

/// Returns the patch type of a PATCH request.
pub(crate) fn patch_kind(headers: &HeaderMap) -> Result<PatchKind, ApiError> {
    Ok(match content_type(headers) {
        "application/json-patch+json" => PatchKind::Change(PatchForm::Json),
        "application/merge-patch+json" => PatchKind::Change(PatchForm::Merge),
        "application/strategic-merge-patch+json" => PatchKind::Change(PatchForm::Strategic),
        "application/apply-patch+yaml" => PatchKind::Apply,
        _ => return Err(status::unsupported_patch_type().into()),
    })
}
