//! Logs a line whenever a Service gets or releases a cluster IP or node port. kube-apiserver does not log this.
//!
//! A *record* is the IPAddress or NodePort object that marks a value as allocated.
//!
//! This module only observes Services and cannot tell who chose a value, so the line says "recorded" rather than "allocated".

use service_allocators::ServiceKey;
use service_allocators::pools::{Pools, Value, fields_of, object_name};
use service_controller::controller::ControllerId;
use service_controller::line_of;
use service_controller::report::trigger::{Event, Trigger};

use super::service::CachedService;

/// Logs one line for each value that a Service gains or loses between `old` and `new`.
pub(super) fn changed_values(
    pools: &Pools,
    key: &ServiceKey,
    old: Option<&CachedService>,
    new: Option<&CachedService>,
) {
    let trigger = Trigger::of(match (old, new) {
        (None, _) => Event::ServiceAdded,
        (_, None) => Event::ServiceDeleted,
        _ => Event::ServiceChanged,
    });
    // A value is released if only the old version has it, and recorded if only the new version has it.
    for (verb, version, other_version) in [("released", old, new), ("recorded", new, old)] {
        let is_changed = |value| other_version.is_none_or(|service| !service.has_value(value));
        let Some(service) = version.filter(|service| service.values().any(is_changed)) else { continue };
        for field in fields_of(&service.to_service()).into_iter().filter(|field| is_changed(field.value)) {
            let controller = match field.value {
                Value::Address(_) => ControllerId::Addresses,
                Value::Port(_) => ControllerId::NodePorts,
            };
            line_of!(
                controller,
                info,
                controller = controller.name(),
                namespace = key.namespace(),
                service = key.name(),
                servicepool = pools.pool_of(field.value),
                trigger = trigger.to_string(),
                objects = object_name(field.value),
                "{verb} {field}"
            );
        }
    }
}
