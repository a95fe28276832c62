//! NodePort objects. Each records an allocated node port and the object that the port belongs to.
//!
//! Creating a NodePort object allocates the port, and deleting the object releases the port. The ledger (the allocator's index of
//! allocated addresses and ports) is derived from these objects. A Service's NodePort objects are written in the same transaction as the
//! Service.

use jiff::Timestamp;
use serde_json::{Value, json};
use service_api::crds::nodeport::{self, NodePortSpec, PortParent};
use service_api::crds::{GROUP, VERSION};
use service_api::errors::FieldErrors;

use super::{own, typed};
use crate::registry::strategy::{Strategy, Subresource};

pub(crate) const RESOURCE: &str = "nodeports";

/// The rules of NodePort.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NodePort;

impl Strategy for NodePort {
    fn default(&self, obj: &mut Value) {
        typed::edit(obj, nodeport::default);
    }

    fn prepare_create(&self, obj: &mut Value) {
        typed::edit(obj, nodeport::prepare_create);
    }

    fn validate_create(&self, obj: &Value) -> FieldErrors {
        own::validate_as(obj, nodeport::validate_create)
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, _sub: Subresource) {
        typed::edit_update(new, old, nodeport::prepare_update);
    }

    fn validate_update(&self, new: &Value, old: &Value, _sub: Subresource) -> FieldErrors {
        own::validate_update_as(new, old, nodeport::validate_update)
    }
}

/// Returns the NodePort with this name and spec. `stored` is the stored object to update, if such an object exists.
pub(crate) fn object(name: &str, spec: &NodePortSpec, stored: Option<Value>, now: Timestamp) -> Value {
    let mut object = stored.unwrap_or_else(|| {
        json!({
            "apiVersion": format!("{GROUP}/{VERSION}"), "kind": "NodePort",
            "metadata": {
                "name": name, "uid": uuid::Uuid::new_v4().to_string(),
                "creationTimestamp": now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
            },
        })
    });
    object["spec"] = json!(spec);
    object
}

/// Whether the NodePort has this parent.
pub(crate) fn belongs_to(port: &Value, parent: &PortParent) -> bool {
    port.pointer("/spec/parentRef").is_some_and(|stored| *stored == json!(parent))
}

/// Whether the stored NodePort already has this spec.
pub(crate) fn has_spec(port: &Value, spec: &NodePortSpec) -> bool {
    port.get("spec").is_some_and(|stored| *stored == json!(spec))
}
