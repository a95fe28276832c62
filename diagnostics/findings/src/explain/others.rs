//! Explains a pod or an EndpointSlice, with the same building blocks that explain a Service.

use std::sync::Arc;

use service_client::objects::ObjectKind;
use service_client::text::Labels;
use service_endpoints::cache::Namespace;
use service_endpoints::objects::{Endpoint, Pod, Service, Slice, SliceManager};

use super::code::Code;
use super::finding::Finding;
use super::findings::{headless_label, health, nodes};
use super::fix::Fix;
use super::near::{self, single_difference};
use super::planned::{conditions_of, hints_of};
use super::reason::Reason;
use super::report::others::{
    NearService, PodExplanation, PodInService, PodSummary, SliceEndpoint, SliceExplanation,
};
use super::report::{API_VERSION, PodState, SliceState, SliceSummary};
use super::service::{changes, describe_slice, events, plan, unknown};
use super::snapshot::Snapshot;
use super::{Settings, details, legacy, pods};
use crate::verdict::EndpointRules;

/// Explains a pod, if it exists.
#[must_use]
pub fn pod(snapshot: &Snapshot, namespace: &str, name: &str, settings: &Settings) -> Option<PodExplanation> {
    let in_namespace = snapshot.index.namespace(namespace)?;
    let (pod, labels) = in_namespace.pods.get(name)?;
    let mut services: Vec<&Arc<Service>> = in_namespace.services.values().collect();
    services.sort_by(|a, b| a.name.cmp(&b.name));
    let selecting = services.iter().filter(|service| in_namespace.pods.pod_of(&service.name, name).is_some());
    let in_services: Vec<PodInService> = selecting
        .filter_map(|service| {
            let (planned, desired) = (plan(snapshot, service, settings), legacy::desired(snapshot, service));
            let verdict =
                pods::verdicts(snapshot, &planned.placements(), service, &[&**pod], desired.as_ref())
                    .pop()?;
            Some(PodInService { service: service.name.to_string(), verdict })
        })
        .collect();
    let near_services = services.iter().filter_map(|service| near_service(service, labels)).collect();
    Some(PodExplanation {
        api_version: API_VERSION,
        kind: "PodExplanation",
        findings: pod_findings(snapshot, namespace, pod, &in_services),
        pod: describe_pod(namespace, pod, labels),
        services: in_services,
        near_services,
        changes: changes(snapshot, namespace, name),
        events: events(snapshot, namespace, name),
        unknown: unknown(snapshot, namespace, name),
    })
}

fn near_service(service: &Service, labels: &Labels) -> Option<NearService> {
    let selector = service.selector.as_ref().filter(|_| service.selects_pods())?;
    let (message, label) = near::describe(single_difference(selector, labels)?);
    Some(NearService { service: service.name.to_string(), message, label })
}

fn describe_pod(namespace: &str, pod: &Pod, labels: &Labels) -> PodSummary {
    PodSummary {
        namespace: namespace.to_owned(),
        name: pod.name.to_string(),
        labels: labels.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect(),
        node: pod.node.as_ref().map(ToString::to_string),
        addresses: pod.ips.iter().map(ToString::to_string).collect(),
        ready: pod.ready,
        terminating: pod.terminating,
        named_ports: pod.named_ports.iter().map(details::describe_port).collect(),
    }
}

fn pod_findings(snapshot: &Snapshot, namespace: &str, pod: &Pod, services: &[PodInService]) -> Vec<Finding> {
    let has_failed_node = snapshot.node_failure_of(&namespace.into(), pod).is_some();
    let mut findings = Vec::new();
    if services.is_empty() && snapshot.knows(ObjectKind::Services) {
        findings.push(Code::NoService.note("No Service selects this pod."));
    }
    for PodInService { service, verdict } in services {
        for slice in verdict.families.iter().filter_map(|family| family.slice.as_ref()) {
            findings.extend(headless_label::of_slice(
                snapshot,
                &(namespace.to_owned(), service.clone()),
                slice,
            ));
        }
        let cached = snapshot.index.service(namespace, service);
        findings.extend(cached.and_then(|service| nodes::kept_endpoints(snapshot, service)));
        let is_published_unready = !pod.ready && cached.is_some_and(|service| service.publish_not_ready);
        let message = format!("Service {service}: {}.", verdict.message);
        let state = if is_published_unready { verdict.state.max(PodState::NotReady) } else { verdict.state };
        let finding = match state {
            PodState::LeftOut => Code::LeftOut.problem(message),
            PodState::NotReady => match snapshot.killing_probe(namespace, &pod.name) {
                Some(probe) => {
                    Code::NotReady.warning(format!("Service {service}: {}; {probe}.", verdict.message))
                }
                None => Code::NotReady.warning(message),
            },
            PodState::Ready if has_failed_node => Code::NodeNotReady.warning(message),
            PodState::Ready if verdict.missing_ports.is_empty() => continue,
            PodState::Ready if has_every_port(snapshot, namespace, service) => {
                Code::NamedPortMissing.warning(message).with_fix(Fix::NamePortInOtherPods)
            }
            PodState::Ready => Code::NamedPortMissing.warning(message),
        };
        let is_withdrawn = pod.ready && verdict.reason == Reason::ConditionNotTrue;
        findings.push(match Fix::for_node(has_failed_node, is_withdrawn) {
            Some(fix) => finding.with_fix(fix),
            None => finding,
        });
    }
    findings
}

/// Whether each target port of a Service is on at least one of the pods that it selects.
fn has_every_port(snapshot: &Snapshot, namespace: &str, name: &str) -> bool {
    snapshot.index.service(namespace, name).is_some_and(|service| {
        service.ports.iter().all(|port| {
            snapshot.selected_pods(service).any(|pod| port.target_number(&pod.named_ports).is_some())
        })
    })
}

/// Explains a slice, if it exists.
#[must_use]
pub fn slice(
    snapshot: &Snapshot,
    namespace: &str,
    name: &str,
    settings: &Settings,
) -> Option<SliceExplanation> {
    let in_namespace = snapshot.index.namespace(namespace);
    let managed = snapshot.index.owner_of(namespace, name).and_then(|(manager, service)| {
        let slices = in_namespace?.slices_of(manager, &service);
        Some((manager, slices.iter().find(|slice| &*slice.name == name)?))
    });
    let (summary, service, endpoints, mut findings) = match (managed, in_namespace) {
        (Some((manager, slice)), Some(in_namespace)) => {
            explain_managed_slice(snapshot, in_namespace, manager, slice, settings)
        }
        _ => explain_foreign_slice(snapshot, namespace, name)?,
    };
    findings.splice(0..0, health::of_slice(snapshot, &(namespace.to_owned(), name.to_owned())));
    findings.splice(0..0, headless_label::of_slice(snapshot, &(namespace.to_owned(), service.clone()), name));
    Some(SliceExplanation {
        api_version: API_VERSION,
        kind: "EndpointSliceExplanation",
        namespace: namespace.to_owned(),
        slice: summary,
        service,
        findings,
        endpoints,
        changes: changes(snapshot, namespace, name),
        events: events(snapshot, namespace, name),
        unknown: unknown(snapshot, namespace, name),
    })
}

/// The slice's summary, the name of its Service, its endpoints and its findings.
type SliceExplanationParts = (SliceSummary, String, Vec<SliceEndpoint>, Vec<Finding>);

fn explain_managed_slice(
    snapshot: &Snapshot,
    in_namespace: &Namespace,
    manager: SliceManager,
    slice: &Arc<Slice>,
    settings: &Settings,
) -> SliceExplanationParts {
    let name = slice.service().map_or_default(ToString::to_string);
    let mut summary = SliceSummary { state: SliceState::Right, ..describe_slice(slice) };
    let mut findings = Vec::from_iter(nodes::of_slice(snapshot, slice));
    let service = in_namespace.services.get(name.as_str());
    let Some(service) = service else {
        if snapshot.knows(ObjectKind::Services) {
            let message = format!(
                "Service {name} does not exist. The garbage collector deletes a slice whose owner is gone."
            );
            findings.push(Code::NoService.warning(message));
        }
        return (summary, name, slice.endpoints.iter().map(|e| endpoint(e, None)).collect(), findings);
    };
    let planned = plan(snapshot, service, settings);
    if manager == SliceManager::Slices {
        summary.capacity = Some(settings.max_endpoints_per_slice);
        let is_this_slice =
            |pair: &&super::planned::Pair| pair.old.as_ref().is_some_and(|old| old.name == slice.name);
        if let Some(pair) = planned.pairs.iter().find(is_this_slice) {
            summary.state = pair.state();
            summary.change = pair.change();
        }
        if let Some(change) = &summary.change {
            findings
                .push(Code::SliceDiffers.warning(format!("The slice is out of date. Pending: {change}.")));
        }
        if !slice.is_owned_by("Service", &service.uid) {
            let message = format!("The slice is not owned by the current Service {name}.");
            findings.push(Code::OwnerGone.warning(message));
        }
    }
    let rules = EndpointRules::new(&snapshot.index, service);
    findings.splice(0..0, nodes::kept_endpoints(snapshot, service));
    let placements = planned.placements();
    let endpoints = slice.endpoints.iter().map(|published| {
        let pod = published.pod().and_then(|pod| in_namespace.pods.pod_of(&service.name, pod));
        endpoint(published, pod.map(|pod| pods::verdict(snapshot, &placements, &rules, pod)))
    });
    (summary, name, endpoints.collect(), findings)
}

fn explain_foreign_slice(snapshot: &Snapshot, namespace: &str, name: &str) -> Option<SliceExplanationParts> {
    let slice = snapshot.foreign.get(&(namespace.to_owned(), name.to_owned()))?;
    let manager =
        slice.summary.managed_by.as_ref().map_or("manually".to_owned(), |name| format!("by {name}"));
    let mut findings = Vec::from_iter(nodes::of_foreign_slice(snapshot, slice));
    findings.push(Code::Foreign.note(format!("The slice is managed {manager}.")));
    if slice.service.is_empty() {
        findings.push(
            Code::NoService.note("The slice has no kubernetes.io/service-name label, so it is unused."),
        );
    }
    Some((slice.summary.clone(), slice.service.clone(), Vec::new(), findings))
}

fn endpoint(published: &Endpoint, verdict: Option<super::report::PodVerdict>) -> SliceEndpoint {
    SliceEndpoint {
        addresses: published.addresses.iter().map(ToString::to_string).collect(),
        pod: published.pod().map(ToString::to_string),
        conditions: conditions_of(published),
        hints: hints_of(published),
        verdict,
    }
}
