//! Best-practice notes about Services that work. Only `check --advice` reports them.

use service_endpoints::objects::TargetPort;

use super::{Application, Case};
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::related::ObjectId;

pub(super) fn check(case: &Case<'_, '_>, findings: &mut Vec<Finding>) {
    if case.explanation.counts.ready == 1 {
        findings.push(
            Code::SingleEndpoint.note("The Service has one ready endpoint, so a restart interrupts it."),
        );
    }
    let service_type = &case.explanation.service.r#type;
    if service_type == "LoadBalancer" && case.spec().allocate_load_balancer_node_ports == Some(false) {
        findings
            .push(Code::ExposedOnNodes.note("Type LoadBalancer exposes the Service outside the cluster."));
    } else if case.explanation.ports.iter().any(|port| port.node_port.is_some()) {
        findings.push(Code::ExposedOnNodes.note(format!("Type {service_type} opens a port on every node.")));
    }
    if service_type == "LoadBalancer" && case.spec().external_traffic_policy.as_deref() != Some("Local") {
        findings.push(
            Code::ClientAddressLost
                .note("externalTrafficPolicy is Cluster, which hides client addresses from the pods."),
        );
    }
    for app in &case.applications {
        check_workload(case, app, findings);
    }
    let Some(group) = case.backends.first() else { return };
    for port in &case.service.ports {
        let TargetPort::Number(target) = port.target else { continue };
        if group.ports.is_empty() {
            let pod = case.name_of(group.example);
            findings.push(
                Code::NoContainerPorts
                    .note(format!("Target port {target} cannot be verified: {pod} declares no ports.")),
            );
        } else if let Some(named) = group.example.named_ports.iter().find(|named| named.number == target) {
            findings.push(
                Code::NumericTargetPort
                    .note(format!("Target port {target} has the name \"{}\".", named.name)),
            );
        }
    }
}

fn check_workload(case: &Case<'_, '_>, app: &Application<'_>, findings: &mut Vec<Finding>) {
    let (name, containers) = (app.name(), &app.profile.containers);
    let lacks = |probe: &str| !containers.iter().any(|container| container.has_probe(probe));
    if lacks("readinessProbe") {
        findings.push(
            Code::NoReadinessProbe
                .note(format!("Without a readinessProbe, {name} receives traffic as soon as it starts.")),
        );
    }
    if lacks("livenessProbe") {
        findings.push(
            Code::NoLivenessProbe
                .note(format!("Without a livenessProbe, {name} is not restarted if it hangs.")),
        );
    }
    if containers.iter().any(|container| container.identical_probes) {
        findings.push(Code::IdenticalProbes.note(format!(
            "The readiness and liveness probes of {name} are the same, so overload can restart it."
        )));
    }
    let id = ObjectId::new("Deployment", app.namespace, app.workload());
    if case.snapshot.related.templates.get(&id).is_some_and(|template| template.recreates) {
        findings.push(
            Code::RecreateStrategy
                .note(format!("Deployment {} stops all its pods before it starts new ones.", id.key.1)),
        );
    }
}
