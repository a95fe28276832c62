//! Binds a pod to a node with `POST …/pods/{name}/binding`, as a scheduler does.

use jiff::Timestamp;
use serde_json::{Value, json};
use service_api::errors::{self, FieldErrors};
use service_api::status;

use crate::registry::Target;
use crate::registry::error::ApiError;
use crate::registry::kinds::topology;
use crate::registry::object::{self, is_deleting, meta};
use crate::registry::options::WriteOptions;

use super::{Api, ResponseBody, WriteOutcome};

/// Assigns the pod to the node that a `Binding` names.
///
/// # Errors
/// 404 when there is no such pod, 409 when the pod is already bound or is being deleted, and 422 for a binding without a target.
pub(crate) fn bind(
    api: &Api,
    target: &Target,
    binding: &Value,
    options: &WriteOptions,
    now: Timestamp,
) -> Result<WriteOutcome, ApiError> {
    let info = api.info(target);
    let text = |pointer: &str| binding.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let mut field_errors = FieldErrors::new();
    if !matches!(text("/target/kind"), "" | "Node") {
        field_errors.push(errors::not_supported("target.kind", text("/target/kind"), &["Node", "<empty>"]));
    }
    if text("/target/name").is_empty() {
        field_errors.push(errors::required("target.name", ""));
    }
    if !field_errors.is_empty() {
        return Err(status::invalid("", "Binding", meta(binding, "name"), field_errors).into());
    }
    let node = text("/target/name").to_owned();
    let uid = meta(binding, "uid");
    api.transact(options.dry_run, |tx| {
        let found = tx.get(target.id, &target.namespace, &target.name).cloned();
        let stored = found.ok_or_else(|| ApiError::not_found(info, &target.name))?;
        let mut pod = object::parse(&stored.body);
        let reject = |detail: String| {
            let conflict = ApiError::conflict(info, &target.name, &detail);
            Err(conflict)
        };
        if !uid.is_empty() && uid != meta(&pod, "uid") {
            let found = meta(&pod, "uid");
            return reject(format!(
                "Precondition failed: UID in precondition: {uid}, UID in object meta: {found}"
            ));
        }
        if is_deleting(&pod) {
            return reject(format!("pod {} is being deleted, cannot be assigned to a host", target.name));
        }
        let bound = pod.pointer("/spec/nodeName").and_then(Value::as_str).unwrap_or_default();
        if !bound.is_empty() {
            return reject(format!("pod {} is already assigned to node {bound:?}", target.name));
        }
        pod["spec"]["nodeName"] = json!(node);
        for part in ["annotations", "labels"] {
            let given = binding.get("metadata").and_then(|m| m.get(part)).and_then(Value::as_object);
            for (key, value) in given.into_iter().flatten() {
                pod["metadata"][part][key] = value.clone();
            }
        }
        topology::copy_labels(&mut pod, &node, tx, &api.registry);
        mark_scheduled(&mut pod, now);
        if !options.dry_run {
            tx.put(target.id, pod)?;
        }
        let mut success = status::success(status::removed("", "", "", ""));
        success.details = None;
        success.code = Some(201);
        Ok(WriteOutcome::created(ResponseBody::Status(Box::new(success)), Vec::new()))
    })
}

/// Sets the condition `PodScheduled`.
fn mark_scheduled(pod: &mut Value, now: Timestamp) {
    let condition = json!({
        "type": "PodScheduled", "status": "True", "lastProbeTime": null,
        "lastTransitionTime": object::time_text(now),
    });
    let conditions = &mut pod["status"]["conditions"];
    if !conditions.is_array() {
        *conditions = json!([]);
    }
    if let Value::Array(list) = conditions {
        match list.iter_mut().find(|existing| existing["type"] == "PodScheduled") {
            Some(existing) if existing["status"] == "True" => {}
            Some(existing) => *existing = condition,
            None => list.push(condition),
        }
    }
}
