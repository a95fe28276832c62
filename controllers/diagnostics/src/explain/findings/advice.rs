//! Best-practice notes about Services that work. Only `check --advice` asks for them.

use super::Case;
use crate::cache::TargetPort;
use crate::explain::code::Code;
use crate::explain::report::Finding;

pub(super) fn check(case: &Case<'_, '_>, found: &mut Vec<Finding>) {
    if case.explanation.counts.ready == 1 {
        found.push(
            Code::SingleEndpoint.note("The Service has one ready endpoint, so a restart interrupts it."),
        );
    }
    let service_type = &case.explanation.service.r#type;
    if case.explanation.ports.iter().any(|port| port.node_port.is_some()) {
        found.push(Code::ExposedOnNodes.note(format!("Type {service_type} opens a port on every node.")));
    }
    if service_type == "LoadBalancer" && case.spec().external_traffic_policy.as_deref() != Some("Local") {
        found.push(
            Code::ClientAddressLost
                .note("externalTrafficPolicy is Cluster, which hides client addresses from the pods."),
        );
    }
    let Some(group) = case.backends.first() else { return };
    for port in &case.service.ports {
        let TargetPort::Number(target) = port.target else { continue };
        if group.ports.is_empty() {
            let pod = case.name_of(group.example);
            found.push(
                Code::NoContainerPorts
                    .note(format!("Target port {target} cannot be verified: {pod} declares no ports.")),
            );
        } else if let Some(named) = group.example.named_ports.iter().find(|named| named.number == target) {
            found.push(
                Code::NumericTargetPort
                    .note(format!("Target port {target} has the name \"{}\".", named.name)),
            );
        }
    }
}
