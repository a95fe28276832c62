//! Checks that a namespace accepts new objects, or that it may be deleted, like upstream's `NamespaceLifecycle` admission plugin.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::StatusCause;
use serde_json::Value;

use crate::registry::error::ApiError;
use crate::registry::object;
use crate::registry::resource_info::ResourceInfo;
use crate::registry::{Registry, Tx};

/// Namespaces that no request may delete.
const UNDELETABLE: &[&str] = &["default", "kube-system", "kube-public"];

/// Checks that an object may be created in the namespace.
///
/// # Errors
/// 404 when the namespace does not exist, 403 when it is being deleted.
pub(super) fn admit_create(
    registry: &Registry,
    tx: &Tx<'_>,
    info: &ResourceInfo,
    namespace: &str,
    name: &str,
) -> Result<(), ApiError> {
    let Some(id) = registry.id("", "namespaces").filter(|_| info.namespaced()) else { return Ok(()) };
    let Some(stored) = tx.get(id, "", namespace) else {
        return Err(ApiError::not_found(registry.info(id), namespace));
    };
    // The phase is not indexed, so search the stored text before parsing it. The search is cheap because namespaces are small, and it
    // usually avoids the parsing because few namespaces are terminating.
    if !contains(&stored.body, b"\"Terminating\"") {
        return Ok(());
    }
    let body = object::parse(&stored.body);
    if body.pointer("/status/phase").and_then(Value::as_str) != Some("Terminating") {
        return Ok(());
    }
    let detail =
        format!("unable to create new content in namespace {namespace} because it is being terminated");
    let mut error = ApiError::forbidden(info, name, &detail);
    if let Some(details) = &mut error.status.details {
        details.causes = Some(vec![StatusCause {
            reason: Some("NamespaceTerminating".to_owned()),
            message: Some(format!("namespace {namespace} is being terminated")),
            field: Some("metadata.namespace".to_owned()),
        }]);
    }
    Err(error)
}

/// Checks that a delete does not target a namespace that the server needs.
///
/// # Errors
/// 403 if the request targets such a namespace.
pub(super) fn admit_delete(info: &ResourceInfo, name: &str) -> Result<(), ApiError> {
    if info.group.is_empty() && info.resource == "namespaces" && UNDELETABLE.contains(&name) {
        return Err(ApiError::forbidden(info, name, "this namespace may not be deleted"));
    }
    Ok(())
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}
