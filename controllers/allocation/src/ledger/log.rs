//! The log lines for the cluster IPs and node ports that Services get and release, which kube-apiserver does not log.

use service_allocators::ServiceKey;
use service_allocators::pools::{Pools, Value};
use service_controllers_runtime::controller::Controller;
use service_controllers_runtime::line_of;
use service_controllers_runtime::report::trigger::{Event, Trigger};

use super::services::Facts;

/// Logs one line for each value that a Service gains or loses between `old` and `new`.
pub(super) fn changed_values(pools: &Pools, key: &ServiceKey, old: Option<&Facts>, new: Option<&Facts>) {
    let trigger = Trigger::of(match (old, new) {
        (None, _) => Event::ServiceAdded,
        (_, None) => Event::ServiceDeleted,
        _ => Event::ServiceChanged,
    });
    for (verb, with, without) in [("released", old, new), ("allocated", new, old)] {
        let is_kept = |value| without.is_some_and(|facts| facts.values().any(|kept| kept == value));
        for value in with.into_iter().flat_map(Facts::values).filter(|value| !is_kept(*value)) {
            let (controller, noun, resource) = match value {
                Value::Address(_) => (Controller::Addresses, "cluster IP", "ipaddresses"),
                Value::Port(_) => (Controller::NodePorts, "node port", "nodeports"),
            };
            line_of!(
                controller,
                info,
                controller = controller.name(),
                namespace = key.namespace(),
                service = key.name(),
                servicepool = pools.pool_of(value),
                trigger = trigger.to_string(),
                objects = format!("{resource}/{value}"),
                "{verb} {noun} {value}"
            );
        }
    }
}
