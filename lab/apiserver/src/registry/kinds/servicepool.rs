//! ServicePool objects, which assign a part of the cluster IP and node port ranges to the Services that match a selector.
//!
//! The allocator rebuilds its pools whenever a ServicePool is stored or deleted.

use serde_json::Value;
use service_api::crds::{cooling, servicepool};
use service_api::errors::FieldErrors;

use super::{own, typed};
use crate::registry::strategy::{Strategy, Subresource};

/// The rules of ServicePool.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServicePool;

/// Returns the status field that lists the ports in cool-down. Such a port was released recently, and waits before it is reused.
///
/// The Rust type of ServicePool lacks this field, so an edit through that type drops it. Callers must save the field before such an
/// edit and restore it afterwards.
fn cooling_ports(pool: &Value) -> Option<Value> {
    pool["status"].get(cooling::FIELD).cloned()
}

fn set_cooling_ports(pool: &mut Value, ports: Option<Value>) {
    if let (Some(Value::Object(status)), Some(ports)) = (pool.get_mut("status"), ports) {
        status.insert(cooling::FIELD.to_owned(), ports);
    }
}

impl Strategy for ServicePool {
    fn default(&self, obj: &mut Value) {
        let ports = cooling_ports(obj);
        typed::edit(obj, servicepool::default);
        set_cooling_ports(obj, ports);
    }

    fn prepare_create(&self, obj: &mut Value) {
        typed::edit(obj, servicepool::prepare_create);
    }

    fn validate_create(&self, obj: &Value) -> FieldErrors {
        own::validate_as(obj, servicepool::validate_create)
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, sub: Subresource) {
        let ports = cooling_ports(if sub == Subresource::Status { new } else { old });
        if sub == Subresource::Status {
            typed::edit_update(new, old, servicepool::prepare_status_update);
        } else {
            typed::edit_update(new, old, servicepool::prepare_update);
        }
        set_cooling_ports(new, ports);
    }

    fn validate_update(&self, new: &Value, old: &Value, sub: Subresource) -> FieldErrors {
        match sub {
            Subresource::Status => own::validate_update_as(new, old, servicepool::validate_status_update),
            _ => own::validate_update_as(new, old, servicepool::validate_update),
        }
    }
}
