//! JSON patches (RFC 6902).

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use serde_json::Value;

use super::{go_kind, not_applicable, operations};
use crate::decode::{self, FieldValidation, bad_request, failure, typed};

/// The maximum number of operations in a patch. Upstream has the same limit.
const MAX_OPERATIONS: usize = 10_000;

/// The fields that an operation may have.
const MEMBERS: [&str; 4] = ["op", "path", "from", "value"];

/// Applies a patch atomically to a copy of `live`. Also returns the unknown and duplicate fields of the patch.
///
/// # Errors
/// Returns 400 if the body is not a list of operations, 413 if it has too many operations, and 422 if an operation cannot be
/// applied.
pub(super) fn apply(
    live: &Value,
    body: &[u8],
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), Box<Status>> {
    let validates_fields = validation != FieldValidation::Ignore;
    let unreadable = |e: &dyn std::fmt::Display| {
        bad_request(if validates_fields { format!("error decoding patch: {e}") } else { e.to_string() })
    };
    let patch = decode::value(body).map_err(|e| unreadable(&e))?;
    let type_error = |value: &Value, is_operation: bool| {
        let go_type = match (validates_fields, is_operation) {
            (true, true) => "handlers.jsonPatchOp",
            (true, false) => "[]handlers.jsonPatchOp",
            (false, true) => "jsonpatch.Operation",
            (false, false) => "jsonpatch.Patch",
        };
        unreadable(&format_args!("json: cannot unmarshal {} into Go value of type {go_type}", go_kind(value)))
    };
    let operations = match patch {
        Value::Array(operations) => operations,
        Value::Null => Vec::new(),
        other => return Err(type_error(&other, false)),
    };
    for operation in operations.iter().filter(|operation| !operation.is_null()) {
        if !operation.is_object() {
            return Err(type_error(operation, true));
        }
        for member in ["op", "path", "from"].into_iter().filter(|_| validates_fields) {
            if let Some(value) = operation.get(member).filter(|value| !value.is_string() && !value.is_null())
            {
                return Err(unreadable(&format_args!(
                    "json: cannot unmarshal {} into Go struct field jsonPatchOp.{member} of type string",
                    go_kind(value)
                )));
            }
        }
    }
    if operations.len() > MAX_OPERATIONS {
        return Err(failure(
            413,
            "RequestEntityTooLarge",
            format!(
                "Request entity too large: The allowed maximum operations in a JSON patch is {MAX_OPERATIONS}, got {}",
                operations.len()
            ),
        ));
    }
    let errors = if validates_fields { strict_errors(&operations, body) } else { Vec::new() };
    let mut patched = live.clone();
    operations::apply(&mut patched, &operations).map_err(|error| match error {
        operations::OperationError::NotApplicable => not_applicable(),
        limit => failure(422, "Invalid", limit.to_string()),
    })?;
    Ok((patched, errors))
}

/// Returns a message for each unknown or duplicate field in the patch's operations.
fn strict_errors(operations: &[Value], body: &[u8]) -> Vec<String> {
    let unknown = operations.iter().enumerate().flat_map(|(at, operation)| {
        let members = operation.as_object().into_iter().flatten().map(|(name, _)| name);
        members
            .filter(|name| !MEMBERS.contains(&name.as_str()))
            .map(move |name| format!("unknown field {:?}", format!("[{at}].{name}")))
    });
    unknown.chain(typed::duplicates(body)).map(|error| format!("json patch {error}")).collect()
}
