//! Creates and repairs the Endpoints and the EndpointSlice of `default/kubernetes`.
//!
//! Upstream's endpoint reconciler does the same for each API server. Labels and annotations that users add are kept. The server
//! owns the addresses, the ports and the well-known labels.

use std::net::SocketAddr;

use serde_json::{Value, json};
use service_api::keys;

use super::{new_metadata, put};
use crate::registry::Tx;
use crate::registry::error::ApiError;
use crate::registry::strategy::Context;

/// Creates the Endpoints and the EndpointSlice if they are missing. Otherwise repairs them.
pub(super) fn publish(tx: &mut Tx<'_>, ctx: &Context<'_>, address: SocketAddr) -> Result<(), ApiError> {
    for (group, resource, wanted) in [
        ("", "endpoints", endpoints(ctx, address)),
        ("discovery.k8s.io", "endpointslices", slice(ctx, address)),
    ] {
        let Some(id) = ctx.registry.id(group, resource) else { continue };
        let stored = tx.get(id, "default", "kubernetes").and_then(|stored| stored.parse().ok());
        let Some(stored): Option<Value> = stored else {
            put(tx, ctx, id, None, wanted)?;
            continue;
        };
        if stored.get("addressType") != wanted.get("addressType") {
            // The address type of a slice is immutable.
            tx.delete(id, "default", "kubernetes", stored).map_err(ApiError::from)?;
            put(tx, ctx, id, None, wanted)?;
        } else if let Some(repaired) = repaired_copy(&stored, &wanted) {
            put(tx, ctx, id, Some(&stored), repaired)?;
        }
    }
    Ok(())
}

/// Returns a repaired copy of the stored object, or `None` if it is already correct.
fn repaired_copy(stored: &Value, wanted: &Value) -> Option<Value> {
    let mut repaired = stored.clone();
    for field in ["subsets", "endpoints", "ports"] {
        if let Some(value) = wanted.get(field) {
            repaired[field] = value.clone();
        }
    }
    let labels = wanted.pointer("/metadata/labels").and_then(Value::as_object);
    for (label, value) in labels.into_iter().flatten() {
        repaired["metadata"]["labels"][label] = value.clone();
    }
    if repaired == *stored {
        return None;
    }
    let needs_new_generation =
        ["endpoints", "ports"].iter().any(|field| repaired.get(*field) != stored.get(*field));
    if let Some(generation) = stored.pointer("/metadata/generation").and_then(Value::as_i64)
        && needs_new_generation
    {
        repaired["metadata"]["generation"] = json!(generation + 1);
    }
    Some(repaired)
}

fn endpoints(ctx: &Context<'_>, address: SocketAddr) -> Value {
    let mut metadata = new_metadata("kubernetes", "default", ctx.now);
    metadata["labels"] = json!({keys::SKIP_MIRROR: "true"});
    json!({
        "apiVersion": "v1", "kind": "Endpoints", "metadata": metadata,
        "subsets": [{"addresses": [{"ip": address.ip()}], "ports": ports(address)}],
    })
}

fn slice(ctx: &Context<'_>, address: SocketAddr) -> Value {
    let mut metadata = new_metadata("kubernetes", "default", ctx.now);
    metadata["labels"] = json!({keys::SERVICE_NAME: "kubernetes"});
    metadata["generation"] = json!(1);
    json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata,
        "addressType": if address.is_ipv4() { "IPv4" } else { "IPv6" },
        "endpoints": [{"addresses": [address.ip()], "conditions": {"ready": true}}],
        "ports": ports(address),
    })
}

fn ports(address: SocketAddr) -> Value {
    json!([{"name": "https", "port": address.port(), "protocol": "TCP"}])
}
