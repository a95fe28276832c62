//! Explains in the debug log why a selected pod is not an endpoint, or why a named target port does not resolve as a user would expect.

use crate::cache::Index;
use crate::cache::verdict::{EndpointRules, LeftOut};
use crate::objects::{NamedPort, Pod, ServicePort, TargetPort};

/// Returns one line for each pod that is skipped, lacks a named target port, or has several ports with that name.
#[must_use]
pub(crate) fn explain(index: &Index, namespace: &str, name: &str) -> Vec<String> {
    let Some(objects) = index.namespace(namespace) else { return Vec::new() };
    let Some(service) = objects.services.get(name) else { return Vec::new() };
    let rules = EndpointRules::new(index, service);
    let mut lines = Vec::new();
    for pod in objects.pods.pods_of(name) {
        if let Some(reason) = why_left_out(index, &rules, pod) {
            lines.push(format!("{} is left out: {reason}", pod.name));
        } else {
            lines.extend(service.ports.iter().filter_map(|port| describe_port_problem(port, pod)));
        }
    }
    lines
}

fn why_left_out(index: &Index, rules: &EndpointRules<'_>, pod: &Pod) -> Option<String> {
    let node_exists = pod.node.as_ref().is_some_and(|node| index.nodes.contains_key(node));
    let reason = rules.left_out(pod, node_exists)?;
    Some(match (reason, &pod.node) {
        (LeftOut::TerminalPhase, _) => "it has finished".to_owned(),
        (LeftOut::NodeUnknown, Some(node)) => format!("its node {node} does not exist"),
        (LeftOut::NodeUnknown | LeftOut::NoNode, _) => "it is not bound to a node".to_owned(),
        _ => "it has no address in the Service's IP families".to_owned(),
    })
}

fn describe_port_problem(port: &ServicePort, pod: &Pod) -> Option<String> {
    let TargetPort::Name(name) = &port.target else { return None };
    let is_match = |p: &&NamedPort| p.name == *name && p.protocol == port.protocol;
    let others: Vec<String> =
        pod.named_ports.iter().filter(is_match).skip(1).map(|p| p.number.to_string()).collect();
    let protocol = format!("{:?}", port.protocol).to_uppercase();
    let pod_name = &pod.name;
    match port.target_number(&pod.named_ports) {
        None => Some(format!("{pod_name} has no port {name}/{protocol}")),
        Some(used_number) if !others.is_empty() => Some(format!(
            "{pod_name} has {name}/{protocol} more than once; using {used_number}, ignoring {}",
            others.join(", ")
        )),
        Some(_) => None,
    }
}
