//! Resolves a Service's target ports on a pod, and warns of the target ports that the pod lacks.

use std::sync::Arc;

use service_controller::controller::ControllerId;

use crate::objects::{Pod, Port, Ports, Service, TargetPort};

/// Resolves all ports of a Service on a pod. Named target ports that the pod does not have are omitted.
#[must_use]
pub fn resolve(service: &Service, pod: &Pod) -> Ports {
    service
        .ports
        .iter()
        .filter_map(|port| {
            port.target_number(&pod.named_ports).map(|number| Port {
                name: port.name.clone(),
                protocol: port.protocol,
                port: Some(number),
                app_protocol: port.app_protocol.clone(),
            })
        })
        .collect()
}

/// Whether every `targetPort` is a number, so that all pods have the same ports.
#[must_use]
pub(crate) fn all_by_number(service: &Service) -> bool {
    service.ports.iter().all(|port| matches!(port.target, TargetPort::Number(_)))
}

/// Logs one warning for each named target port that some of these pods do not have. Such pods can still be ready endpoints.
pub(crate) fn warn_of_missing(service: &Service, pods: &[&Arc<Pod>]) {
    for port in &service.ports {
        let TargetPort::Name(name) = &port.target else { continue };
        let mut without_port =
            pods.iter().filter(|pod| pod.can_be_endpoint() && port.target_number(&pod.named_ports).is_none());
        let Some(first) = without_port.next() else { continue };
        let names: Vec<String> =
            first.named_ports.iter().map(|port| format!("{}/{}", port.name, port.protocol.name())).collect();
        tracing::warn!(
            target: ControllerId::Slices.names().target,
            controller = ControllerId::Slices.name(),
            namespace = &*service.namespace,
            service = &*service.name,
            pod = &*first.name,
            affected = 1 + without_port.count(),
            "a pod lacks the targetPort {name}/{} and gets no traffic on that port; the pod's named ports are [{}]",
            port.protocol.name(),
            names.join(", ")
        );
    }
}
