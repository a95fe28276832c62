//! Findings on objects other than Services: dangling references, selectors that match nothing, and failing cluster components.

use std::collections::{BTreeMap, BTreeSet};

use foldhash::HashMap;
use k8s_openapi::api::core::v1::Service;
use service_api::keys;
use service_api::labels::{Operator, Selector};
use service_api::service::{ports, spec_of};
use service_client::objects::ObjectKind;
use service_client::text::Labels;

use super::absence::{Absent, adjust_severity};
use super::{Lookup, unknown_codes};
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::related::{Key, Monitor, ObjectId, selects};
use crate::words::listed;

/// A finding on an object that is not a Service.
pub(crate) struct Dangling<'s> {
    pub(crate) object: ObjectId,
    pub(crate) finding: Finding,
    /// The Service that the object is probably meant for.
    pub(crate) service: Option<&'s Key>,
}

/// An index of items by namespace and label, so that a selector need not be tested against every item. The key is
/// `(namespace, label key, label value)`. Every item is also indexed under the empty namespace and under the empty label, which act as
/// wildcards.
struct LabelIndex<'a, T>(HashMap<(&'a str, &'a str, &'a str), Vec<T>>);

impl<'a, T: Copy> LabelIndex<'a, T> {
    fn add(&mut self, namespace: &'a str, labels: impl Iterator<Item = (&'a str, &'a str)>, item: T) {
        for (key, value) in labels.chain([("", "")]) {
            for namespace in [namespace, ""] {
                self.0.entry((namespace, key, value)).or_default().push(item);
            }
        }
    }

    /// Returns the items that may match the selector. The caller must still test each of them.
    fn candidates(&self, namespace: &'a str, selector: &'a Selector) -> &[T] {
        let lists = required_labels(selector)
            .chain([("", "")])
            .map(|(key, value)| self.0.get(&(namespace, key, value)).map_or(&[][..], Vec::as_slice));
        lists.min_by_key(|list| list.len()).unwrap_or_default()
    }
}

fn required_labels(selector: &Selector) -> impl Iterator<Item = (&str, &str)> {
    selector.requirements.iter().filter_map(|term| match &term.operator {
        Operator::In(values) if values.len() == 1 => Some((term.key.as_str(), values.first()?.as_str())),
        _ => None,
    })
}

pub(super) fn all<'s>(lookup: &Lookup<'s>) -> Vec<Dangling<'s>> {
    let mut findings = Vec::new();
    if lookup.snapshot.knows(ObjectKind::Services) && lookup.snapshot.has_all_services() {
        check_references(lookup, &mut findings);
        check_monitors(lookup, &mut findings);
        check_endpoints(lookup, &mut findings);
        check_clients(lookup, &mut findings);
    }
    for (id, source) in lookup.snapshot.related.sources.iter().filter(|(id, _)| id.kind != "Service") {
        let finding = unknown_codes(&source.ignored);
        findings.extend(finding.map(|finding| Dangling { object: id.clone(), finding, service: None }));
    }
    check_policies(lookup, &mut findings);
    check_node_agents(lookup, &mut findings);
    findings.sort_by(|a, b| (a.service, &a.object).cmp(&(b.service, &b.object)));
    findings
}

/// For an unknown Service name, returns the Service that was probably meant, and a sentence that suggests this Service.
fn suggestion<'s>(lookup: &Lookup<'s>, namespace: &'s str, name: &'s str) -> (Option<&'s Key>, String) {
    let names = lookup.names();
    let key = names.similar(namespace, name, None).or_else(|| names.anywhere(name, namespace));
    (key, key.map_or_default(|(namespace, name)| format!(" The closest is {namespace}/{name}.")))
}

fn check_references<'s>(lookup: &Lookup<'s>, findings: &mut Vec<Dangling<'s>>) {
    let snapshot = lookup.snapshot;
    for (id, references) in &snapshot.related.references {
        let keys: BTreeSet<&Key> = references.iter().map(|reference| &reference.service).collect();
        for (namespace, name) in keys.into_iter().filter(|key| !snapshot.services.contains_key(*key)) {
            let (service, hint) = suggestion(lookup, namespace, name);
            let is_namespace_read = *namespace == id.key.0 || lookup.names().has_namespace(namespace);
            // A VirtualService may also route to a ServiceEntry.
            if (!is_namespace_read && snapshot.is_from_server)
                || (service.is_none() && (!is_namespace_read || id.kind == "VirtualService"))
            {
                continue;
            }
            let message = format!("Service {name} was not found in namespace {namespace}");
            let code = Code::ServiceMissing;
            let is_route = id.kind != "StatefulSet";
            let effect = if is_route { "" } else { ", so the pods get no DNS records" };
            let message = format!("{message}{effect}.{hint}");
            let absent = Absent::Service { namespace, name, closest: service };
            let finding = match service {
                None if !is_route => code.note(message),
                None if !snapshot.is_from_server => {
                    code.note(message + " It may be defined outside this input.")
                }
                _ => adjust_severity(snapshot, id, absent, code.problem_if(is_route, message)),
            };
            findings.push(Dangling { object: id.clone(), finding, service });
        }
    }
}

/// Reports clients whose settings contain the DNS name of a nonexistent Service. If a Service with a similar name exists, the
/// `clients` module reports the mistake instead.
///
/// Each missing Service is reported on only one of its clients.
fn check_clients<'s>(lookup: &Lookup<'s>, findings: &mut Vec<Dangling<'s>>) {
    let mut missing = BTreeMap::new();
    for (app, host) in &lookup.unresolved {
        let Some(host_prefix) = host.strip_suffix(".svc.cluster.local").or(host.strip_suffix(".svc")) else {
            continue;
        };
        let mut labels = host_prefix.rsplit('.');
        let (Some(namespace), Some(name)) = (labels.next(), labels.next()) else { continue };
        let is_namespace_read = namespace == &**app.namespace || lookup.names().has_namespace(namespace);
        if is_namespace_read
            && name != "kubernetes"
            && !lookup.snapshot.related.operators.may_create_service(namespace, name)
        {
            // Prefer a client that comes from a manifest. When manifests are checked against a cluster, a finding on any other client
            // would be omitted from the report.
            let reported_client = missing.entry((namespace, name)).or_insert((app, host));
            if app.is_predicted() && !reported_client.0.is_predicted() {
                *reported_client = (app, host);
            }
        }
    }
    findings.extend(missing.into_iter().map(|((namespace, name), (app, host))| {
        let message =
            format!("Its settings use {host}, but Service {name} was not found in namespace {namespace}.");
        Dangling { object: app.id(), finding: Code::ServiceMissing.note(message), service: None }
    }));
}

fn check_monitors<'s>(lookup: &Lookup<'s>, findings: &mut Vec<Dangling<'s>>) {
    let (snapshot, mut index) = (lookup.snapshot, LabelIndex(HashMap::default()));
    for entry @ (key, service) in
        snapshot.services.iter().take_while(|_| !snapshot.related.monitors.is_empty())
    {
        index.add(
            &key.0,
            service.metadata.labels.iter().flatten().map(|(key, value)| (&**key, &**value)),
            entry,
        );
    }
    for (id, monitor) in &snapshot.related.monitors {
        let candidates =
            monitor.namespaces.iter().flat_map(|namespace| index.candidates(namespace, &monitor.selector));
        let selected: Vec<_> = candidates
            .copied()
            .filter(|(_, service)| {
                monitor.selector.matches(&service.metadata.labels.clone().unwrap_or_default())
            })
            .collect();
        let names = || {
            selected
                .iter()
                .flat_map(|(_, service)| ports(spec_of(service)))
                .map(|port| port.name.as_deref().unwrap_or("an unnamed port"))
        };
        let missing: Vec<_> =
            monitor.ports.iter().filter(|port| !names().any(|name| name == *port)).collect();
        let undeclared = undeclared_target(lookup, monitor, &selected);
        let (finding, service) = if let Some((key, port)) = undeclared {
            let message = format!(
                "It scrapes the container port named {port}, which the pods of Service {} do not declare.",
                key.1
            );
            (Code::MonitorPortMissing.warning(message), Some(key))
        } else if let Some((key, _)) = selected.first() {
            if missing.is_empty() {
                continue;
            }
            let message = format!(
                "It scrapes the port named {}, but Service {} has only {}.",
                listed(&missing),
                key.1,
                listed(names())
            );
            let code = Code::MonitorPortMissing;
            (
                if missing.len() == monitor.ports.len() { code.warning(message) } else { code.note(message) },
                Some(*key),
            )
        } else {
            let (service, hint) = suggestion(lookup, &id.key.0, id.key.1.trim_end_matches("-monitor"));
            let message = format!(
                "The selector {} matches the labels of no Service in the namespaces that it covers.{hint}",
                monitor.description
            );
            let is_namespace_read =
                |namespace: &String| *namespace == id.key.0 || lookup.names().has_namespace(namespace);
            if snapshot.is_from_server && !monitor.namespaces.iter().all(is_namespace_read) {
                continue;
            }
            let code = Code::MonitorSelectsNothing;
            let namespace = monitor.namespaces.first().filter(|name| !name.is_empty()).unwrap_or(&id.key.0);
            let absent = Absent::Service { namespace, name: &id.key.1, closest: service };
            match service {
                Some(_) => (adjust_severity(snapshot, id, absent, code.warning(message)), service),
                None => (code.note(message), None),
            }
        };
        findings.push(Dangling { object: id.clone(), finding, service });
    }
}

/// Finds a `targetPort` name that a ServiceMonitor uses but no monitored pod declares. Returns the first monitored Service and the name.
fn undeclared_target<'s>(
    lookup: &Lookup<'s>,
    monitor: &'s Monitor,
    services: &[(&'s Key, &Service)],
) -> Option<(&'s Key, &'s String)> {
    let snapshot = lookup.snapshot;
    let pods = || {
        services
            .iter()
            .filter_map(|(key, _)| snapshot.index.service(&key.0, &key.1))
            .flat_map(|service| snapshot.selected_pods(service))
    };
    let port = monitor
        .target_ports
        .iter()
        .find(|name| !pods().any(|pod| pod.named_ports.iter().any(|port| *port.name == ***name)))?;
    pods().next().and(services.first()).map(|(key, _)| (*key, port))
}

fn check_endpoints<'s>(lookup: &Lookup<'s>, findings: &mut Vec<Dangling<'s>>) {
    for (namespace, in_namespace) in &lookup.snapshot.index.namespaces {
        for (name, object) in &in_namespace.endpoints {
            if object.ready > 0 && !object.is_lock() && !in_namespace.services.contains_key(name) {
                let (service, hint) = suggestion(lookup, namespace, name);
                let finding = Code::EndpointsWithoutService
                    .note(format!("No Service has this name, so the addresses get no traffic.{hint}"));
                findings.push(Dangling {
                    object: ObjectId::new("Endpoints", namespace, name),
                    finding,
                    service,
                });
            }
        }
    }
}

fn check_policies<'s>(lookup: &Lookup<'s>, findings: &mut Vec<Dangling<'s>>) {
    let related = &lookup.snapshot.related;
    if related.policies.is_empty() {
        return;
    }
    let mut index: LabelIndex<'_, &Labels> = LabelIndex(HashMap::default());
    let namespaces = lookup.snapshot.index.namespaces.iter();
    let pod_labels = namespaces.flat_map(|(namespace, in_namespace)| {
        in_namespace.pods.by_labels().map(|(labels, _)| (&**namespace, labels))
    });
    for (namespace, labels) in
        pod_labels.chain(related.templates.iter().map(|(id, template)| (&*id.key.0, &template.labels)))
    {
        index.add(namespace, labels.iter().map(|(key, value)| (&**key, &**value)), labels);
    }
    for ((namespace, name), policy) in
        related.policies.iter().filter(|(key, _)| index.0.contains_key(&(&*key.0, "", "")))
    {
        let is_unused =
            |selector| !index.candidates(namespace, selector).iter().any(|labels| selects(selector, labels));
        let rules = policy.ingress.iter().chain(&policy.egress).flatten();
        let mut same_namespace_peers =
            rules.flat_map(|rule| &rule.peers).filter(|peer| lookup.advice && peer.namespaces.is_none());
        let code = Code::NetworkPolicySelectsNothing;
        let finding = if is_unused(&policy.selector) {
            let labels: Vec<_> = required_labels(&policy.selector).collect();
            match related.operators.of_pods(namespace, &labels) {
                Some(resource) => code
                    .note(format!(
                        "spec.podSelector matches no pods. An operator may create them from {resource}."
                    ))
                    .with_fix(Fix::CheckOnCluster),
                None => code.note("spec.podSelector matches no pods, so the policy has no effect."),
            }
        } else if let Some(peer) = same_namespace_peers.find(|peer| peer.pods.as_ref().is_some_and(is_unused))
        {
            code.note(format!("A rule allows {}, but no such pods exist.", peer.description))
        } else {
            continue;
        };
        findings.push(Dangling {
            object: ObjectId::new("NetworkPolicy", namespace, name),
            finding,
            service: None,
        });
    }
}

/// Reports failing pods of the node agents that every Service depends on. Cluster DNS is not checked here, because its failures are
/// reported on its own Service.
fn check_node_agents<'s>(lookup: &Lookup<'s>, findings: &mut Vec<Dangling<'s>>) {
    const AGENTS: [&str; 8] = [
        "service-node-proxy",
        "service-announcer",
        "kube-proxy",
        "calico-node",
        "cilium",
        "flannel",
        "aws-node",
        "node-local-dns",
    ];
    let mut reported = BTreeSet::new();
    for ((namespace, name), detail) in &lookup.snapshot.pods {
        let Some((pod, labels)) =
            lookup.snapshot.index.namespace(namespace).and_then(|in_namespace| in_namespace.pods.get(name))
        else {
            continue;
        };
        let agent = ["k8s-app", "app", keys::APP_NAME]
            .into_iter()
            .filter_map(|key| labels.get(key))
            .find(|agent| AGENTS.contains(&&***agent));
        if let (Some(agent), Some(node), Some(cause)) = (agent, &pod.node, &detail.container)
            && !pod.terminating
            && reported.insert(agent)
        {
            let finding = Code::NodeAgentNotReady.warning(format!(
                "{agent} is not ready on node {node}, so Services may fail there: {cause}."
            ));
            findings.push(Dangling { object: ObjectId::new("Pod", namespace, name), finding, service: None });
        }
    }
}
