//! The log lines for the cluster IPs and node ports that Services get and release, which kube-apiserver does not log.
//!
//! The ledger only observes Services and cannot tell who chose a value, so it logs a new value as recorded, not as allocated.

use service_allocators::ServiceKey;
use service_allocators::pools::{Pools, Value, fields_of};
use service_controllers_runtime::controller::Controller;
use service_controllers_runtime::line_of;
use service_controllers_runtime::report::trigger::{Event, Trigger};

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
    for (verb, with, without) in [("released", old, new), ("recorded", new, old)] {
        let is_changed = |value| without.is_none_or(|service| !service.has_value(value));
        let Some(service) = with.filter(|service| service.values().any(is_changed)) else { continue };
        for field in fields_of(&service.to_service()).into_iter().filter(|field| is_changed(field.value)) {
            let controller = match field.value {
                Value::Address(_) => Controller::Addresses,
                Value::Port(_) => Controller::NodePorts,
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

/// The name of a value's record, as it appears in the log field `objects`. `logs --object` finds the line by this name.
pub(crate) fn object_name(value: Value) -> String {
    match value {
        Value::Address(address) => format!("ipaddresses/{address}"),
        Value::Port(port) => format!("nodeports/{port}"),
    }
}
