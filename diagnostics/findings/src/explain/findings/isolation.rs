//! Checks whether NetworkPolicies block traffic to a Service's pods, either from all clients or from a particular client.

use foldhash::HashMap;
use k8s_openapi::api::networking::v1::NetworkPolicyPort;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use service_api::keys::NAMESPACE_NAME;
use service_api::labels::Selector;
use service_endpoints::objects::{NamedPort, Protocol};

use super::absence::{self, Absent};
use super::{Application, Case};
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::related::{Peer, Policy, Related, Rule, selects};
use crate::words::listed;

/// The policies with their names, indexed by namespace and [`Policy::label`].
pub(super) type Policies<'a> = HashMap<(&'a str, Option<(&'a str, &'a str)>), Vec<(&'a str, &'a Policy)>>;

pub(super) fn index(related: &Related) -> Policies<'_> {
    let mut index = Policies::default();
    for ((namespace, name), policy) in &related.policies {
        let label = policy.label.as_ref().map(|(key, value)| (key.as_str(), value.as_str()));
        index.entry((namespace, label)).or_default().push((name, policy));
    }
    index
}

/// The name and rules of each policy that isolates a pod in one direction (ingress or egress).
struct Isolation<'a>(Vec<(&'a str, &'a Vec<Rule>)>);

impl<'a> Isolation<'a> {
    fn of(
        policies: &'a Policies<'a>,
        app: &Application<'a>,
        direction: fn(&Policy) -> Option<&Vec<Rule>>,
    ) -> Option<Self> {
        let keys = app.labels.iter().map(|(key, value)| Some((&**key, &**value))).chain([None]);
        let candidates = keys.filter_map(|label| policies.get(&(&**app.namespace, label))).flatten();
        let selecting = candidates.filter(|(_, policy)| selects(&policy.selector, app.labels));
        let rules: Vec<_> =
            selecting.filter_map(|(name, policy)| Some((*name, direction(policy)?))).collect();
        (!rules.is_empty()).then_some(Self(rules))
    }

    /// Names the policies as the subject of a sentence, followed by the verb `singular` for one policy or `plural` for several.
    fn subject_and_verb(&self, singular: &str, plural: &str) -> String {
        let names = listed(self.0.iter().map(|(name, _)| name));
        match names.rsplit_once(", ") {
            None => format!("NetworkPolicy {names} {singular}"),
            Some((_, last)) if last.contains(' ') => format!("NetworkPolicies {names} {plural}"),
            Some((others, last)) => format!("NetworkPolicies {others} and {last} {plural}"),
        }
    }

    fn rules_for(&self, target: u16, protocol: Protocol, declared: &[NamedPort]) -> Vec<&'a Rule> {
        let covers = |rule: &&Rule| {
            rule.ports.is_empty()
                || rule.ports.iter().any(|allowed| allows(allowed, target.into(), protocol, declared))
        };
        self.0.iter().flat_map(|(_, rules)| *rules).filter(covers).collect()
    }

    /// Whether DNS queries can leave the namespace. OpenShift's DNS pods listen on 5353.
    fn allows_dns(&self, namespace: &str) -> bool {
        [53, 5353].into_iter().any(|number| {
            let named = [NamedPort { name: "dns".into(), protocol: Protocol::Udp, number: number.into() }];
            self.rules_for(number, Protocol::Udp, &named).iter().any(|rule| {
                namespace == "kube-system"
                    || rule.admits(|peer| peer.namespaces.is_some() || peer.pods.is_none())
            })
        })
    }
}

pub(super) fn check(case: &Case<'_, '_>, findings: &mut Vec<Finding>) {
    let mut per_application = Vec::new();
    for app in &case.applications {
        check_application(case, app, &mut per_application);
    }
    per_application.sort_by_key(Finding::rank);
    per_application.dedup_by_key(|finding| finding.reason);
    findings.extend(per_application);
}

fn check_application(case: &Case<'_, '_>, app: &Application<'_>, findings: &mut Vec<Finding>) {
    let policies = &case.lookup.policies;
    if let Some(egress) = Isolation::of(policies, app, |policy| policy.egress.as_ref())
        .filter(|egress| !egress.allows_dns(app.namespace))
    {
        let finding = Code::EgressBlocked.note(format!(
            "{} no DNS queries from {}, so it cannot resolve Service names.",
            egress.subject_and_verb("allows", "allow"),
            app.name()
        ));
        findings.push(absence::adjust_severity(case.snapshot, &app.id(), Absent::PolicyRule, finding));
    }
    let Some(isolation) = Isolation::of(policies, app, |policy| policy.ingress.as_ref()) else {
        if case.lookup.advice
            && !case.snapshot.related.unreadable.iter().any(|(kind, _)| *kind == "NetworkPolicy")
        {
            findings.push(
                Code::NoNetworkPolicy
                    .note(format!("No NetworkPolicy in the input restricts traffic to {}.", app.name())),
            );
        }
        return;
    };
    let (mut blocked, mut restricted, mut admitted) = (Vec::new(), Vec::new(), Vec::new());
    let is_everyone =
        |peer: &Peer| peer.pods.is_none() && peer.namespaces.as_ref().is_some_and(Selector::is_empty);
    for port in &case.service.ports {
        let Some(target) = app.target(port) else { continue };
        let rules = isolation.rules_for(target, port.protocol, &app.pod.named_ports);
        let target = format!("{target}/{}", port.protocol.name());
        if rules.is_empty() {
            blocked.push(target);
        } else if !rules.iter().any(|rule| rule.admits(is_everyone)) {
            restricted.push(target);
            admitted.extend(rules.iter().flat_map(|rule| &rule.peers).map(|peer| &peer.description));
        }
    }
    let pod = app.name();
    if !blocked.is_empty() {
        let subject = isolation.subject_and_verb("isolates", "isolate");
        let message = format!("{subject} {pod}, and no rule allows {}.", listed(blocked));
        findings.push(blocked_traffic_warning(case, app, Code::NetworkPolicyBlocks, message));
    }
    if !restricted.is_empty() {
        findings.push(Code::NetworkPolicyRestricts.note(format!(
            "{} only these clients to reach {} of {pod}: {}.",
            isolation.subject_and_verb("allows", "allow"),
            listed(restricted),
            listed(admitted)
        )));
    }
}

/// Builds a warning about traffic that is blocked by the NetworkPolicies of `app`.
fn blocked_traffic_warning(
    case: &Case<'_, '_>,
    app: &Application<'_>,
    code: Code,
    message: String,
) -> Finding {
    absence::adjust_severity(case.snapshot, &app.id(), Absent::PolicyRule, code.warning(message))
}

/// Reports why a client cannot reach `port` of the Service. If `port` is `None`, reports why the client can reach none of the ports.
///
/// `message` turns the reason into the full message of the finding.
pub(super) fn check_client_access(
    case: &Case<'_, '_>,
    client: &Application<'_>,
    port: Option<u16>,
    message: &dyn Fn(&str) -> String,
) -> Option<Finding> {
    let (policies, related) = (&case.lookup.policies, &case.snapshot.related);
    let server = case.applications.first().filter(|_| !client.profile.host_network)?;
    let ports = case.service.ports.iter().zip(service_api::service::ports(case.spec()));
    let used = ports.filter(|(_, service_port)| port.is_none_or(|port| service_port.port == i32::from(port)));
    let targets: Vec<_> = used.filter_map(|(port, _)| Some((server.target(port)?, port.protocol))).collect();
    let evaluate_rules =
        |isolation: &Isolation<'_>, policy_namespace: &str, other: &Application<'_>| -> Vec<bool> {
            let rules = targets.iter().flat_map(|(target, protocol)| {
                isolation.rules_for(*target, *protocol, &server.pod.named_ports)
            });
            rules.map(|rule| rule.admits(|peer| may_match(related, peer, policy_namespace, other))).collect()
        };
    let first_target = targets.first()?.0;
    if let Some(egress) = Isolation::of(policies, client, |policy| policy.egress.as_ref()) {
        let denied = |destination: &str| {
            let problem = format!(
                "but {} the client no egress to {destination}",
                egress.subject_and_verb("allows", "allow")
            );
            Some(blocked_traffic_warning(case, client, Code::EgressBlocked, message(&problem)))
        };
        if !egress.allows_dns(client.namespace) {
            return denied("cluster DNS (53/UDP)");
        }
        if !evaluate_rules(&egress, client.namespace, server).contains(&true) {
            return denied(&format!("port {first_target} of {}", server.name()));
        }
    }
    let ingress = Isolation::of(policies, server, |policy| policy.ingress.as_ref())?;
    let admitted_by_rule = evaluate_rules(&ingress, server.namespace, client);
    // If no rule covers the port, `check_application` reports that once for all clients. The Service's own pods are skipped, because a pod
    // often has its own address in a setting without connecting to that address.
    (!admitted_by_rule.is_empty()
        && !admitted_by_rule.contains(&true)
        && !case.lookup.selects(case.key, client))
    .then(|| {
        let problem = format!(
            "but {} not admit the client to port {first_target}",
            ingress.subject_and_verb("does", "do")
        );
        blocked_traffic_warning(case, server, Code::NetworkPolicyBlocks, message(&problem))
    })
}

/// Whether `peer` may match the pod of `app`. The peer belongs to a policy in `policy_namespace`. IP blocks and unknown namespace labels
/// are assumed to match.
fn may_match(related: &Related, peer: &Peer, policy_namespace: &str, app: &Application<'_>) -> bool {
    let namespace = &**app.namespace;
    let in_namespace = match (&peer.namespaces, related.namespace_labels.get(namespace)) {
        (None, _) => peer.pods.is_none() || policy_namespace == namespace,
        (Some(selector), Some(labels)) => selector.matches(labels),
        (Some(selector), None) => {
            selector.requirements.iter().all(|term| term.key != NAMESPACE_NAME || term.holds(Some(namespace)))
        }
    };
    in_namespace && peer.pods.as_ref().is_none_or(|pods| selects(pods, app.labels))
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
