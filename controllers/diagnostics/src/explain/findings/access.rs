//! The path to a Service: load balancers, Ingresses, traffic policies and NetworkPolicies.

use foldhash::HashMap;
use k8s_openapi::api::networking::v1::{NetworkPolicyIngressRule, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{Backends, Case};
use crate::cache::{NamedPort, Protocol};
use crate::explain::code::Code;
use crate::explain::details::spelt;
use crate::explain::related::{ObjectId, Policy, Reference, Related, selects};
use crate::explain::report::Finding;
use crate::objects::IntOrText;
use crate::target_ports;
use crate::words::listed;

type Pair<'a> = (&'a str, &'a str);
type NamedPolicies<'a> = Vec<(&'a str, &'a Policy)>;

#[derive(Default)]
pub(super) struct AccessIndex<'a> {
    /// By the namespace and name of the Service.
    references: HashMap<Pair<'a>, Vec<(&'a ObjectId, &'a Reference)>>,
    /// By namespace and [`Policy::label`].
    policies: HashMap<(&'a str, Option<Pair<'a>>), NamedPolicies<'a>>,
}

impl<'a> AccessIndex<'a> {
    pub(super) fn new(related: &'a Related) -> Self {
        let mut index = Self::default();
        for (id, references) in &related.references {
            for reference in references {
                index.references.entry((&id.key.0, &reference.service)).or_default().push((id, reference));
            }
        }
        for ((namespace, name), policy) in &related.policies {
            let label = policy.label.as_ref().map(|(key, value)| (key.as_str(), value.as_str()));
            index.policies.entry((namespace, label)).or_default().push((name, policy));
        }
        index
    }
}

pub(super) fn check(case: &Case<'_, '_>, found: &mut Vec<Finding>) {
    if case.service.external_name {
        return;
    }
    found.extend(load_balancer(case));
    references(case, found);
    traffic_policies(case, found);
    for group in &case.backends {
        network_policies(case, group, found);
    }
}

fn load_balancer(case: &Case<'_, '_>) -> Option<Finding> {
    let event = case.snapshot.warnings.get(&ObjectId::service(case.key));
    let event =
        event.map(|event| format!("Last warning, at {}: {}: {}", event.time, event.reason, event.message));
    let has_address = case.explanation.addresses.iter().any(|address| address.role != "ClusterIP");
    if case.explanation.service.r#type != "LoadBalancer" || has_address || case.is_changed() {
        return event.map(|event| Code::WarningEvent.note(event));
    }
    let why = event.unwrap_or_else(|| match &case.spec().load_balancer_class {
        Some(class) => format!("No controller for loadBalancerClass {class} has assigned one."),
        None => "No load balancer controller has assigned one.".to_owned(),
    });
    Some(Code::LoadBalancerPending.warning(format!("The external address is pending. {why}")))
}

fn references(case: &Case<'_, '_>, found: &mut Vec<Finding>) {
    let ports = || case.explanation.ports.iter().take(case.service.ports.len());
    let references = case.lookup.access.references.get(&(case.key.0.as_str(), case.key.1.as_str()));
    for (from, reference) in references.into_iter().flatten() {
        let name = &from.key.1;
        if from.kind == "StatefulSet" && case.lookup.advice && !case.explanation.service.headless {
            let message =
                format!("StatefulSet {name} uses this Service as its serviceName, but it is not headless.");
            found.push(Code::ServiceNotHeadless.note(message));
        }
        let wanted = match &reference.port {
            Some(IntOrText::Int(number)) if !ports().any(|port| port.port == *number) => number.to_string(),
            Some(IntOrText::Text(name)) if !ports().any(|port| port.name == *name) => name.clone(),
            _ => continue,
        };
        let have = listed(ports().map(|port| spelt(&port.name, &port.port.to_string(), &port.protocol)));
        let message = format!(
            "{} {name} routes to port {wanted}, which is not a port of the Service ({have}).",
            from.kind
        );
        // Some Ingress controllers also accept the target port.
        let is_target =
            from.kind == "Ingress" && ports().any(|port| port.target_port.as_ref() == Some(&wanted));
        let code = Code::IngressPortMissing;
        found.push(if is_target { code.warning(message) } else { code.problem(message) });
    }
}

fn traffic_policies(case: &Case<'_, '_>, found: &mut Vec<Finding>) {
    let policies = case.explanation.traffic_policies.iter();
    for policy in
        policies.filter(|policy| policy.nodes_that_drop.count > 0 && policy.nodes_with_endpoints > 0)
    {
        let health_checked =
            policy.policy == "externalTrafficPolicy" && case.explanation.service.r#type == "LoadBalancer";
        found.push(if case.snapshot.related.predicted_nodes {
            Code::LocalPolicyDrops
                .note(format!("{} is Local: nodes without a pod drop the traffic.", policy.policy))
        } else if health_checked {
            Code::LocalPolicyDrops
                .note(format!("{}. The load balancer's health check should avoid them.", policy.message))
        } else {
            Code::LocalPolicyDrops.warning(format!("{}.", policy.message))
        });
    }
}

fn network_policies(case: &Case<'_, '_>, group: &Backends<'_>, found: &mut Vec<Finding>) {
    let Some(labels) = case.labels_of(group.example) else { return };
    let keys = labels.iter().map(|(key, value)| Some((&**key, &**value))).chain([None]);
    let candidates = keys.filter_map(|label| case.lookup.access.policies.get(&(case.key.0.as_str(), label)));
    let policies: NamedPolicies<'_> =
        candidates.flatten().copied().filter(|(_, policy)| selects(&policy.selector, labels)).collect();
    if policies.is_empty() {
        return;
    }
    let (mut blocked, mut restricted) = (Vec::new(), Vec::new());
    for port in &case.service.ports {
        let Some(target) = target_ports::number(port, group.ports) else { continue };
        let covers = |rule: &&NetworkPolicyIngressRule| {
            let ports = rule.ports.as_deref().unwrap_or_default();
            ports.is_empty()
                || ports.iter().any(|allowed| allows(allowed, target, port.protocol, group.ports))
        };
        let mut rules = policies.iter().flat_map(|(_, policy)| &policy.rules).filter(covers).peekable();
        let target = format!("{target}/{}", port.protocol.name());
        if rules.peek().is_none() {
            blocked.push(target);
        } else if !rules.any(admits_every_pod) {
            restricted.push(target);
        }
    }
    let (names, pod) = (listed(policies.iter().map(|(name, _)| name)), case.name_of(group.example));
    if !blocked.is_empty() {
        let message =
            format!("NetworkPolicy {names} isolates {pod}, and no rule allows {}.", listed(blocked));
        found.push(Code::NetworkPolicyBlocks.warning(message));
    }
    if !restricted.is_empty() {
        let message = format!(
            "NetworkPolicy {names} allows only selected clients to reach {} of {pod}.",
            listed(restricted)
        );
        found.push(Code::NetworkPolicyRestricts.note(message));
    }
}

fn allows(allowed: &NetworkPolicyPort, target: i32, protocol: Protocol, declared: &[NamedPort]) -> bool {
    Protocol::from(allowed.protocol.as_deref()) == protocol
        && match &allowed.port {
            None => true,
            Some(IntOrString::Int(first)) => (*first..=allowed.end_port.unwrap_or(*first)).contains(&target),
            Some(IntOrString::String(name)) => {
                declared.iter().any(|port| *port.name == **name && port.number == target)
            }
        }
}

fn admits_every_pod(rule: &NetworkPolicyIngressRule) -> bool {
    let peers = rule.from.as_deref().unwrap_or_default();
    peers.is_empty()
        || peers.iter().any(|peer| {
            peer.pod_selector.is_none() && peer.namespace_selector == Some(LabelSelector::default())
        })
}
