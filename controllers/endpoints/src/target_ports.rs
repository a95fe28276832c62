//! Resolves a Service's target ports on a pod, and warns of those that the pod lacks.

use std::sync::Arc;

use service_controllers_runtime::controller::Controller;

use crate::cache::{NamedPort, Pod, Port, Ports, Service, ServicePort, TargetPort};

/// The number of a Service's port on a pod with these named ports: a target by number is itself, one
/// by name is the first container port of that name and protocol.
#[must_use]
pub fn number(port: &ServicePort, named: &[NamedPort]) -> Option<i32> {
    match &port.target {
        TargetPort::Number(number) => Some(*number),
        TargetPort::Name(name) => {
            named.iter().find(|n| n.name == *name && n.protocol == port.protocol).map(|n| n.number)
        }
    }
}

/// The ports at which a pod serves; those it does not have are left out.
#[must_use]
pub fn resolve(service: &Service, pod: &Pod) -> Ports {
    service
        .ports
        .iter()
        .filter_map(|port| {
            number(port, &pod.named_ports).map(|number| Port {
                name: port.name.clone(),
                protocol: port.protocol,
                port: Some(number),
                app_protocol: port.app_protocol.clone(),
            })
        })
        .collect()
}

/// Whether all pods serve at the same numbers.
#[must_use]
pub(crate) fn all_by_number(service: &Service) -> bool {
    service.ports.iter().all(|port| matches!(port.target, TargetPort::Number(_)))
}

/// Logs one warning for each named target port that some of these pods lack. They are ready endpoints all the same.
pub(crate) fn warn_of_missing(service: &Service, pods: &[&Arc<Pod>]) {
    for port in &service.ports {
        let TargetPort::Name(name) = &port.target else { continue };
        let mut lacking =
            pods.iter().filter(|pod| pod.can_be_endpoint() && number(port, &pod.named_ports).is_none());
        let Some(first) = lacking.next() else { continue };
        let names: Vec<String> =
            first.named_ports.iter().map(|port| format!("{}/{}", port.name, port.protocol.name())).collect();
        tracing::warn!(
            target: Controller::Slices.names().target,
            controller = Controller::Slices.name(),
            namespace = &*service.namespace,
            service = &*service.name,
            pod = &*first.name,
            affected = 1 + lacking.count(),
            "a pod lacks the targetPort {name}/{} and gets no traffic on it; its named ports are [{}]",
            port.protocol.name(),
            names.join(", ")
        );
    }
}
