//! JSON merge patches (RFC 7386).

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use serde_json::Value;

use super::go_kind;
use crate::decode::{self, FieldValidation, bad_request, typed};

/// Upstream's message for a patch that is not an object.
const INVALID_PATCH: &str = "Invalid JSON Patch";

/// Applies a patch to a copy of `live`. Also returns the duplicate keys of the patch.
///
/// # Errors
/// Returns 400 if the body is not a JSON object.
pub(super) fn apply(
    live: &Value,
    body: &[u8],
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), Box<Status>> {
    let validates_fields = validation != FieldValidation::Ignore;
    let unreadable = |e: &dyn std::fmt::Display| {
        bad_request(if validates_fields {
            format!("error decoding patch: {e}")
        } else {
            INVALID_PATCH.to_owned()
        })
    };
    let patch = decode::value(body).map_err(|e| unreadable(&e))?;
    if patch.is_null() {
        return Err(bad_request(INVALID_PATCH));
    }
    if !patch.is_object() {
        return Err(unreadable(&format_args!(
            "json: cannot unmarshal {} into Go value of type map[string]interface {{}}",
            go_kind(&patch)
        )));
    }
    let mut patched = live.clone();
    json_patch::merge(&mut patched, &patch);
    let duplicates = if validates_fields { typed::duplicates(body) } else { Vec::new() };
    Ok((patched, duplicates))
}
