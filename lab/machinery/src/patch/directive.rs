//! The directives and errors of strategic merge patches.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use serde_json::Value;
use service_api::cut::cut_owned;

use super::{PatchFieldError, go, not_applicable, user_error};
use crate::decode::bad_request;
use crate::schema::KindSchema;

/// The key of the `$patch` directive, which applies to the map in which the key appears.
pub(super) const DIRECTIVE: &str = "$patch";

/// Why a patch cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PatchError {
    /// A malformed directive.
    #[error("{0}")]
    Format(&'static str),
    /// A list of lists.
    #[error("lists of lists are not supported")]
    ListOfLists,
    /// Any other error. Upstream reports these as internal errors.
    #[error("{detail}")]
    Other {
        /// The path of the invalid field.
        path: Vec<String>,
        /// The error message.
        detail: String,
    },
}

impl PatchError {
    /// Creates an error for the map or list that is being merged. The message is truncated, because it may quote the patch.
    pub(super) fn other(detail: impl Into<String>) -> Self {
        Self::Other { path: Vec::new(), detail: cut_owned(detail.into()) }
    }

    /// Prepends `field` to the path of the error.
    pub(super) fn prepend_field(mut self, field: &str) -> Self {
        if let Self::Other { path, .. } = &mut self {
            path.insert(0, field.to_owned());
        }
        self
    }

    /// Converts the error to the `Status` for the client.
    pub(super) fn status(self, kind: &KindSchema, live: &Value) -> Box<Status> {
        match self {
            PatchError::Format(message) => bad_request(message),
            PatchError::ListOfLists => not_applicable(),
            PatchError::Other { path, detail } => {
                let name = live["metadata"]["name"].as_str().unwrap_or_default();
                let fault = PatchFieldError {
                    field: path.join("."),
                    reason: "FieldValueInvalid",
                    detail: detail.clone(),
                };
                user_error(kind, name, detail, vec![fault])
            }
        }
    }
}

/// Returns the error for an item that is missing the merge key of its list.
pub(super) fn missing_merge_key(item: &Value, key: &str) -> PatchError {
    PatchError::other(format!("map: {} does not contain declared merge key: {key}", go::text(item)))
}

/// Returns whether the item is the directive that replaces the list.
pub(super) fn is_replace(item: &Value) -> bool {
    item.get(DIRECTIVE).and_then(Value::as_str) == Some("replace")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_error_messages_are_truncated() {
        assert!(PatchError::other("x".repeat(1 << 20)).to_string().len() < 4096);
        assert_eq!(PatchError::other("short").to_string(), "short");
    }
}
