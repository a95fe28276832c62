//! Creates the default NodePortRange, and the missing NodePort objects of stored Services. A NodePort object records one allocated port.

use serde_json::{Value, json};
use service_allocators::port::DEFAULT_RANGE;
use service_api::crds;

use super::{Notice, Settings, new_metadata, time};
use crate::registry::error::ApiError;
use crate::registry::strategy::Context;
use crate::registry::{Tx, kinds};

/// Creates the default NodePortRange from the flag. If it already exists, reports whether it differs from the flag.
pub(super) fn publish(
    tx: &mut Tx<'_>,
    ctx: &Context<'_>,
    settings: &Settings,
) -> Result<Option<Notice>, ApiError> {
    let Some(id) = ctx.registry.id(crds::GROUP, "nodeportranges") else { return Ok(None) };
    let (first, last) = (settings.node_ports.first(), settings.node_ports.last());
    if let Some(stored) = tx.get(id, "", DEFAULT_RANGE) {
        let object: Value = serde_json::from_slice(&stored.body).unwrap_or_default();
        let port_at = |field: &str| object.pointer(field).and_then(Value::as_u64).unwrap_or_default();
        let (stored_first, stored_last) = (port_at("/spec/firstPort"), port_at("/spec/lastPort"));
        let differs = (stored_first, stored_last) != (u64::from(first), u64::from(last));
        let flag = settings.node_ports.to_string();
        let notice =
            differs.then(|| Notice::PortsDiffer { stored: format!("{stored_first}-{stored_last}"), flag });
        let (mut updated, message) = (object.clone(), notice.as_ref().map(ToString::to_string));
        super::range::set_consistent(
            &mut updated,
            "DefaultNodePortRangeInconsistent",
            message.as_deref(),
            ctx,
        );
        if updated != object {
            tx.put(id, updated).map_err(ApiError::from)?;
        }
        return Ok(notice);
    }
    let object = json!({
        "apiVersion": format!("{}/{}", crds::GROUP, crds::VERSION), "kind": "NodePortRange",
        "metadata": new_metadata(DEFAULT_RANGE, "", ctx.now),
        "spec": {"firstPort": first, "lastPort": last, "role": "Dynamic"},
        "status": {"conditions": [{
            "type": "Ready", "status": "True", "reason": "InUse", "message": "ports are allocated from this range",
            "lastTransitionTime": time(ctx.now),
        }]},
    });
    tx.put(id, object).map_err(ApiError::from)?;
    Ok(None)
}

/// Creates the missing NodePort objects of stored Services. They are missing if the Service was stored by a server that did not have the
/// NodePort kind.
pub(super) fn create_missing_node_ports(tx: &mut Tx<'_>, ctx: &Context<'_>) -> Result<(), ApiError> {
    let Some(id) = ctx.registry.id("", "services") else { return Ok(()) };
    for stored in tx.list(id, None) {
        let object: Value = serde_json::from_slice(&stored.body).unwrap_or_default();
        if matches!(object.pointer("/spec/type").and_then(Value::as_str), Some("NodePort" | "LoadBalancer")) {
            kinds::service::create_missing_node_ports(&object, tx, ctx)?;
        }
    }
    Ok(())
}
