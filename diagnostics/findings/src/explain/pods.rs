//! Why each selected pod is or is not an endpoint. A "verdict" is a pod's state as an endpoint, with the reason.
//!
//! The decision comes from `crate::verdict`, which the controllers use too.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use foldhash::HashSet;
use service_api::keys;
use service_api::service::{CLUSTER_IP_NONE, cluster_ip, spec_of};
use service_client::objects::ObjectKind;
use service_client::objects::metadata::rfc3339;
use service_endpoints::cache::Index;
use service_endpoints::endpoints::plan::Desired;
use service_endpoints::objects::{AddressType, Pod, Service, TargetPort, target_ports};

use super::details::PodDetail;
use super::legacy;
use super::planned::Placements;
use super::reason::Reason;
use super::report::{FamilyVerdict, PodCounts, PodState, PodVerdict};
use super::snapshot::{Snapshot, is_redacted};
use crate::verdict::{self, Conditions, EndpointRules, LeftOut};

/// The verdicts for the given pods of a Service. If the `desired` Endpoints object omits a pod, that pod's verdict includes the reason.
pub(super) fn verdicts(
    snapshot: &Snapshot,
    placements: &Placements<'_>,
    service: &Service,
    pods: &[&Pod],
    desired: Option<&Desired>,
) -> Vec<PodVerdict> {
    let rules = &EndpointRules::new(&snapshot.index, service);
    let listed = desired.map(legacy::listed_pods);
    let omission =
        |pod: &Pod| not_in_endpoints(&snapshot.index, rules, pod, listed.as_ref()?.contains(&pod.name));
    let pod_verdict =
        |pod| PodVerdict { not_in_endpoints: omission(pod), ..verdict(snapshot, placements, rules, pod) };
    pods.iter().copied().map(pod_verdict).collect()
}

/// The state of a pod as an endpoint of a Service that selects it, with the reason.
pub(super) fn verdict(
    snapshot: &Snapshot,
    placements: &Placements<'_>,
    rules: &EndpointRules<'_>,
    pod: &Pod,
) -> PodVerdict {
    let service = rules.service;
    let mut verdict = brief_verdict(snapshot, placements, rules, pod);
    let node = pod.node.as_ref().and_then(|name| snapshot.index.nodes.get(name));
    verdict.node = pod.node.as_ref().map(ToString::to_string);
    verdict.zone = node.and_then(|node| node.zone.as_ref()).map(ToString::to_string);
    verdict.addresses = pod.ips.iter().map(ToString::to_string).collect();
    verdict.ready_since = pod.ready_since.map(rfc3339);
    let message = match (verdict.reason, reachability(snapshot, placements, service, pod)) {
        (Reason::Ready, Reachability::Published) => "receives traffic",
        (Reason::Ready, Reachability::Unpublished) => "eligible for traffic",
        (Reason::Ready, Reachability::Ignored) => "the proxies ignore its EndpointSlice",
        (Reason::Terminating, Reachability::Ignored) => "terminating",
        _ => return verdict,
    };
    let node_failure = snapshot.node_failure_of(&service.namespace, pod);
    verdict.message = with_node_failure(message.to_owned(), pod, node_failure.as_deref());
    verdict
}

/// Whether clients can reach a pod through a Service.
#[derive(Clone, Copy)]
enum Reachability {
    /// The pod is listed as ready in a slice that clients use.
    Published,
    /// The pod is not listed as ready in any slice that clients use, or the Service is still waiting for its cluster IP.
    Unpublished,
    /// Proxies ignore all of the pod's slices, because they are labeled headless although the Service has a cluster IP.
    Ignored,
}

fn reachability(
    snapshot: &Snapshot,
    placements: &Placements<'_>,
    service: &Service,
    pod: &Pod,
) -> Reachability {
    let object = snapshot.services.get(&(service.namespace.to_string(), service.name.to_string()));
    let address = object.map_or("", |object| cluster_ip(spec_of(object)));
    if address.is_empty() {
        return Reachability::Unpublished;
    }
    let listed =
        service.slice_families().iter().filter_map(|family| placements.current.get(&(*family, &*pod.name)));
    let mut used = listed
        .clone()
        .filter(|(slice, _)| address == CLUSTER_IP_NONE || slice.labels.get(keys::HEADLESS).is_none());
    if listed.count() > 0 && used.clone().count() == 0 {
        Reachability::Ignored
    } else if used.any(|(_, endpoint)| endpoint.is_ready()) {
        Reachability::Published
    } else {
        Reachability::Unpublished
    }
}

/// Computes only the fields of a verdict that the findings need.
pub(super) fn brief_verdict(
    snapshot: &Snapshot,
    placements: &Placements<'_>,
    rules: &EndpointRules<'_>,
    pod: &Pod,
) -> PodVerdict {
    let service = rules.service;
    let node = pod.node.as_ref().and_then(|name| snapshot.index.nodes.get(name));
    let missing = missing_ports(service, pod);
    let key =
        (!pod.ready || !pod.can_be_endpoint()).then(|| (service.namespace.to_string(), pod.name.to_string()));
    let detail = key.and_then(|key| snapshot.pods.get(&key));
    // A redacted address may be of either family.
    let any_family = [IpAddr::from(Ipv4Addr::UNSPECIFIED), IpAddr::from(Ipv6Addr::UNSPECIFIED)];
    let unredacted = is_redacted(pod)
        .then(|| Pod { ips: any_family.into_iter().map(Into::into).collect(), ..pod.clone() });
    let families: Vec<FamilyVerdict> = service
        .slice_families()
        .iter()
        .map(|family| {
            let result = rules.conditions(unredacted.as_ref().unwrap_or(pod), node.is_some(), *family);
            let (state, reason) = match result {
                Ok(conditions) => endpoint_state(conditions, pod, detail, !missing.is_empty()),
                Err(explanation) => (PodState::LeftOut, explanation.into()),
            };
            let name = family.name().to_owned();
            let mut family_verdict = FamilyVerdict {
                family: name,
                state,
                reason,
                slice: None,
                conditions: None,
                hints: None,
                pending: None,
            };
            placements.fill(&mut family_verdict, *family, &pod.name, snapshot.knows(ObjectKind::Slices));
            family_verdict
        })
        .collect();
    let best = families.iter().min_by_key(|verdict| verdict.state);
    let (state, reason) =
        best.map_or((PodState::LeftOut, Reason::NoAddressOfFamily), |best| (best.state, best.reason));
    let node_failure = snapshot.node_failure_of(&service.namespace, pod);
    let message = message(reason, rules, pod, detail, &missing, node_failure.as_deref());
    PodVerdict {
        name: pod.name.to_string(),
        node: None,
        zone: None,
        addresses: Vec::new(),
        message: with_node_failure(message, pod, node_failure.as_deref()),
        state,
        reason,
        families,
        missing_ports: missing,
        not_in_endpoints: None,
        ready_since: None,
    }
}

/// Counts the pods by state and by reason.
pub(super) fn count(pods: &[PodVerdict]) -> PodCounts {
    let mut counts = PodCounts { selected: pods.len(), ..PodCounts::default() };
    for pod in pods {
        match pod.state {
            PodState::Ready => counts.ready += 1,
            PodState::NotReady => counts.not_ready += 1,
            PodState::LeftOut => counts.left_out += 1,
        }
        *counts.by_reason.entry(pod.reason).or_default() += 1;
    }
    counts
}

fn endpoint_state(
    conditions: Conditions,
    pod: &Pod,
    detail: Option<&PodDetail>,
    lacks_ports: bool,
) -> (PodState, Reason) {
    let state = if conditions.ready { PodState::Ready } else { PodState::NotReady };
    let reason = match (conditions.ready, pod.ready && !pod.terminating) {
        _ if lacks_ports => Reason::NamedPortMissing,
        (true, true) => Reason::Ready,
        (true, false) => Reason::Published,
        (false, _) if pod.terminating => Reason::Terminating,
        (false, _) if detail.is_some_and(PodDetail::waits_for_gate) => Reason::ReadinessGate,
        (false, _) => Reason::ConditionNotTrue,
    };
    (state, reason)
}

/// The named target ports that a pod lacks, as `name/protocol`.
fn missing_ports(service: &Service, pod: &Pod) -> Vec<String> {
    let declared: HashSet<_> = pod.named_ports.iter().map(|port| (&port.name, port.protocol)).collect();
    let missing = service.ports.iter().filter_map(|port| {
        let TargetPort::Name(name) = &port.target else { return None };
        (!declared.contains(&(name, port.protocol))).then(|| format!("{name}/{}", port.protocol.name()))
    });
    missing.collect()
}

fn message(
    reason: Reason,
    rules: &EndpointRules<'_>,
    pod: &Pod,
    detail: Option<&PodDetail>,
    missing: &[String],
    node_failure: Option<&str>,
) -> String {
    let service = rules.service;
    let node = pod.node.as_deref().unwrap_or_default();
    let has_failed_node = node_failure.is_some();
    // A failed Node comes first, because the rest of the pod's status may be stale.
    let node_failure = node_failure.filter(|_| !pod.ready && !pod.terminating);
    let cause = || match (node_failure, detail.and_then(|detail| detail.container.as_ref())) {
        (Some(failure), Some(container)) => format!("its {failure}; last reported: {container}"),
        (Some(failure), None) => format!("its {failure}"),
        (None, _) => describe_unmet_condition(detail),
    };
    match reason {
        Reason::Published if !service.publish_not_ready => {
            format!("{}; kept because no other pod is ready", cause())
        }
        Reason::Published => {
            let explanation = if pod.terminating { "terminating".to_owned() } else { cause() };
            format!("{explanation}, but the Service sets publishNotReadyAddresses")
        }
        Reason::ConditionNotTrue if pod.ready && has_failed_node => "Ready, but withdrawn".to_owned(),
        Reason::ConditionNotTrue if pod.ready => format!(
            "Ready, but possibly withdrawn because its node {node} does not answer; otherwise no EndpointSlice controller has published it"
        ),
        Reason::ConditionNotTrue => cause(),
        Reason::ReadinessGate if node_failure.is_some() => cause(),
        Reason::ReadinessGate => {
            let unmet_gates = detail.map_or_default(|detail| detail.unmet_gates.join(", "));
            format!("readiness gate {unmet_gates} is not True")
        }
        Reason::Terminating if rules.withdrawn().any(|other| other.name == pod.name) => {
            "terminating".to_owned()
        }
        Reason::Terminating if pod.ready || rules.can_be_kept(pod) => {
            "terminating; receives traffic only if no endpoint is ready".to_owned()
        }
        Reason::Terminating => "terminating".to_owned(),
        Reason::TerminalPhase => match detail.map(|detail| (&detail.phase, &detail.reason)) {
            Some((phase, explanation)) if explanation.is_empty() => format!("phase is {phase}"),
            Some((phase, explanation)) => format!("phase is {phase} ({explanation})"),
            None => "phase is Succeeded or Failed".to_owned(),
        },
        Reason::NoAddress
            if node_failure.is_some()
                || detail.is_some_and(|detail| {
                    detail.container.is_some() || !detail.unmet_conditions.is_empty()
                }) =>
        {
            format!("no IP address yet; {}", cause())
        }
        Reason::NoAddress => match detail.map(|detail| detail.phase.as_str()) {
            Some(phase) if !phase.is_empty() => format!("no IP address yet; phase is {phase}"),
            _ => "no IP address yet".to_owned(),
        },
        Reason::NoAddressOfFamily => {
            let wanted: Vec<&str> = service.slice_families().iter().map(|family| family.name()).collect();
            let pod_ips: Vec<String> = pod.ips.iter().map(ToString::to_string).collect();
            format!("has {} but no {} address", pod_ips.join(" and "), wanted.join(" or "))
        }
        Reason::NoNode => "not scheduled yet".to_owned(),
        Reason::NodeUnknown => format!("its node {node} does not exist"),
        Reason::NamedPortMissing if !pod.ready => {
            format!("{}; no container has the port {}", cause(), missing.join(", "))
        }
        Reason::NamedPortMissing => {
            format!("no container has the port {}", missing.join(", "))
        }
        Reason::Ready | Reason::OverCapacity | Reason::OneLabelOff | Reason::OtherNamespace => String::new(),
    }
}

/// Appends the failure of the pod's Node to the message, if the pod is ready or terminating. For any other pod, the message already gives
/// that failure as the cause.
fn with_node_failure(message: String, pod: &Pod, node_failure: Option<&str>) -> String {
    match node_failure.filter(|_| pod.ready || pod.terminating) {
        Some(failure) if message.is_empty() => format!("its {failure}"),
        Some(failure) => format!("{message}; its {failure}"),
        None => message,
    }
}

/// Describes the condition that keeps a pod from being ready.
fn describe_unmet_condition(detail: Option<&PodDetail>) -> String {
    let Some(detail) = detail else { return "condition Ready is not True".to_owned() };
    let unmet_condition =
        |name: &str| detail.unmet_conditions.iter().find(|condition| condition.type_ == name);
    if let Some(container) = &detail.container {
        return container.to_string();
    }
    // The conditions that Ready depends on are more specific than Ready itself.
    let Some(condition) =
        ["PodScheduled", "Initialized", "ContainersReady", "Ready"].into_iter().find_map(unmet_condition)
    else {
        return if detail.has_ready_condition { "condition Ready is not True" } else { "no Ready condition" }
            .to_owned();
    };
    let parts = [condition.reason.as_deref(), condition.message.as_deref()].into_iter().flatten();
    let explanation = parts.filter(|text| !text.is_empty()).collect::<Vec<_>>().join(": ");
    match condition.type_.as_str() {
        "PodScheduled" if explanation.is_empty() => "not scheduled".to_owned(),
        "PodScheduled" => format!("not scheduled ({explanation})"),
        // The kubelet gives a reason when it marks a pod as not ready. The node lifecycle controller gives no reason, and changes no other
        // condition.
        "Ready" if explanation.is_empty() && detail.has_ready_containers && detail.unmet_gates.is_empty() => {
            format!(
                "condition Ready is {} although its containers are ready, so its node probably is or was not ready",
                condition.status
            )
        }
        name if explanation.is_empty() => format!("condition {name} is {}", condition.status),
        name => format!("condition {name} is {} ({explanation})", condition.status),
    }
}

/// Returns the reason why a pod is in a Service's slices but not in its `Endpoints` object. `listed` is true if the pod is in the
/// `Endpoints` object that the controller would write.
fn not_in_endpoints(index: &Index, rules: &EndpointRules<'_>, pod: &Pod, listed: bool) -> Option<Reason> {
    let service = rules.service;
    let node_exists = pod.node.as_ref().is_some_and(|name| index.nodes.contains_key(name));
    let family: AddressType = verdict::endpoints_family(service);
    if listed || rules.conditions(pod, node_exists, family).is_err() {
        return None;
    }
    let has_ports = !target_ports::resolve(service, pod).is_empty();
    Some(match rules.in_endpoints(pod, node_exists, has_ports) {
        Ok(_) => Reason::OverCapacity,
        Err(LeftOut::NoAddressOfFamily) => return None,
        Err(explanation) => explanation.into(),
    })
}
