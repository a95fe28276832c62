//! Creates the default ServiceCIDR at the first start. After that, the stored ranges take precedence: a server that starts with
//! other ranges reports the difference in a condition, an Event, its readiness check and a warning for each new Service.

use serde_json::{Value, json};

use super::{DEFAULT_CIDR, NETWORKING, Notice, Settings, new_metadata, put, time, track_managed_fields};
use crate::registry::Tx;
use crate::registry::error::ApiError;
use crate::registry::ledger_index::CONSISTENT;
use crate::registry::strategy::Context;

/// The reason that upstream reports if the ranges differ.
const REASON: &str = "KubernetesDefaultServiceCIDRInconsistent";

/// Creates or repairs the default ServiceCIDR. Returns a notice if its ranges differ from the settings.
pub(super) fn publish(
    tx: &mut Tx<'_>,
    ctx: &Context<'_>,
    settings: &Settings,
) -> Result<Option<Notice>, ApiError> {
    let Some(id) = ctx.registry.id(NETWORKING, "servicecidrs") else { return Ok(None) };
    let wanted: Vec<String> = settings.service_cidrs.iter().map(ToString::to_string).collect();
    let Some(stored) = tx.get(id, "", DEFAULT_CIDR) else {
        let mut object = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
            "metadata": new_metadata(DEFAULT_CIDR, "", ctx.now),
            "spec": {"cidrs": wanted},
        });
        track_managed_fields(ctx, id, None, &mut object, None);
        let created = object.clone();
        object["status"] = json!({"conditions": [ready_condition(ctx)]});
        track_managed_fields(ctx, id, Some(&created), &mut object, Some("status"));
        tx.put(id, object).map_err(ApiError::from)?;
        return Ok(None);
    };
    let before: Value = serde_json::from_slice(&stored.body).unwrap_or_default();
    let mut object = before.clone();
    let listed = object.pointer("/spec/cidrs").and_then(Value::as_array).into_iter().flatten();
    let ranges: Vec<String> = listed.filter_map(|cidr| cidr.as_str().map(str::to_owned)).collect();
    // The flag can make a cluster dual-stack. The stored ranges never change in any other way.
    if wanted.len() == 2 && ranges.len() == 1 && wanted[0] == ranges[0] {
        object["spec"]["cidrs"] = json!(wanted);
        track_managed_fields(ctx, id, Some(&before), &mut object, None);
    }
    let mismatch = (object["spec"]["cidrs"] != json!(wanted)).then(|| mismatch_message(&ranges, &wanted));
    if object.pointer("/metadata/deletionTimestamp").is_none() {
        let spec = object.clone();
        set_conditions(&mut object, mismatch.as_deref(), ctx);
        track_managed_fields(ctx, id, Some(&spec), &mut object, Some("status"));
    }
    if object != before {
        tx.put(id, object).map_err(ApiError::from)?;
    }
    let Some(message) = mismatch else { return Ok(None) };
    emit_event(tx, ctx, &before, &message)?;
    Ok(Some(Notice::RangeDiffers(message)))
}

/// Returns the message that describes how the ranges differ.
fn mismatch_message(stored: &[String], wanted: &[String]) -> String {
    format!(
        "The default ServiceCIDR has {}, not --service-cluster-ip-range {}: the stored range stays in use, and Services get their \
         addresses from it; to migrate, add a ServiceCIDR for the new range and delete the ServiceCIDR `kubernetes`",
        stored.join(","),
        wanted.join(",")
    )
}

/// Sets `Ready` if there are no conditions yet and the ranges match, and sets `Consistent=False` if the ranges differ.
fn set_conditions(object: &mut Value, mismatch: Option<&str>, ctx: &Context<'_>) {
    let conditions = object.pointer("/status/conditions").and_then(Value::as_array);
    if conditions.is_none_or(Vec::is_empty) && mismatch.is_none() {
        object["status"]["conditions"] = json!([ready_condition(ctx)]);
    }
    set_consistent(object, REASON, mismatch, ctx);
}

/// Sets `Consistent=False` with the message `mismatch`, or removes the condition if `mismatch` is `None`.
pub(super) fn set_consistent(object: &mut Value, reason: &str, mismatch: Option<&str>, ctx: &Context<'_>) {
    let stored = object.pointer("/status/conditions").and_then(Value::as_array).cloned();
    let mut conditions = stored.clone().unwrap_or_default();
    let position = conditions.iter().position(|condition| condition["type"] == CONSISTENT);
    match (mismatch, position) {
        (None, Some(position)) => {
            conditions.remove(position);
        }
        (Some(message), Some(position)) if conditions[position]["message"] == message => {}
        (Some(message), position) => {
            let inconsistent = json!({
                "type": CONSISTENT, "status": "False", "reason": reason, "message": message,
                "lastTransitionTime": time(ctx.now),
            });
            match position {
                Some(position) => conditions[position] = inconsistent,
                None => conditions.push(inconsistent),
            }
        }
        (None, None) => {}
    }
    if stored.as_deref() != Some(conditions.as_slice()) && !(stored.is_none() && conditions.is_empty()) {
        object["status"]["conditions"] = Value::Array(conditions);
    }
}

/// Emits an Event about the default ServiceCIDR, once for each new message. The Event has the same `reason` as upstream's.
fn emit_event(tx: &mut Tx<'_>, ctx: &Context<'_>, range: &Value, message: &str) -> Result<(), ApiError> {
    let Some(events) = ctx.registry.id("", "events") else { return Ok(()) };
    let name = format!("{DEFAULT_CIDR}.{}", REASON.to_lowercase());
    let now = time(ctx.now);
    if let Some(before) = tx.get(events, "default", &name).and_then(|stored| stored.parse().ok()) {
        if before["message"] != message {
            let mut updated = before.clone();
            updated["count"] = json!(updated["count"].as_i64().unwrap_or_default() + 1);
            (updated["message"], updated["lastTimestamp"]) = (json!(message), json!(now));
            put(tx, ctx, events, Some(&before), updated)?;
        }
        return Ok(());
    }
    let event = json!({
        "apiVersion": "v1", "kind": "Event", "metadata": new_metadata(&name, "default", ctx.now),
        "involvedObject": {
            "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "namespace": "default", "name": DEFAULT_CIDR,
            "uid": range["metadata"]["uid"],
        },
        "type": "Warning", "reason": REASON, "message": message, "count": 1,
        "firstTimestamp": now, "lastTimestamp": now, "eventTime": null,
        "source": {"component": "kubernetes-service-cidr-controller"},
        "reportingComponent": "kubernetes-service-cidr-controller", "reportingInstance": "",
    });
    put(tx, ctx, events, None, event)
}

fn ready_condition(ctx: &Context<'_>) -> Value {
    json!({
        "type": "Ready", "status": "True", "reason": "", "message": "Kubernetes default Service CIDR is ready",
        "lastTransitionTime": time(ctx.now),
    })
}
