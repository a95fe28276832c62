//! Findings about how traffic reaches a Service: its load balancer, the routes to it, and its traffic policies.

use foldhash::HashMap;
use service_allocators::load_balancer::{ANNOUNCED_CONDITION, ASSIGNED_CONDITION, condition};
use service_api::keys::PROXY_NAME;
use service_api::keys::SCHEDULER;
use service_client::objects::IntOrText;
use service_client::objects::ObjectKind;

use super::Case;
use crate::explain::code::Code;
use crate::explain::details::format_port;
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::related::{Key, ObjectId, Reference, Related};
use crate::explain::report::Origin;
use crate::words::listed;

/// How long a cloud provider may take to create a load balancer.
const PROVISIONING_SECONDS: i64 = 600;
const ANNOUNCER_REASONS: &str = "AddressConflict AnnouncerDegraded NoAdvertisement NoAnnouncer NoEligibleNode \
    NoInterface NoLocalEndpoint";
const ASSIGNMENT_REASONS: &str = "AddressExcluded AddressInUse AddressReserved InvalidRequest NoPool NotSelected \
    OtherController OutsideOfPools PoolFull SharingConflict";

/// The references to each Service.
pub(super) type References<'a> = HashMap<&'a Key, Vec<(&'a ObjectId, &'a Reference)>>;

pub(super) fn index(related: &Related) -> References<'_> {
    let mut index = References::default();
    for (id, references) in &related.references {
        for reference in references {
            index.entry(&reference.service).or_default().push((id, reference));
        }
    }
    index
}

pub(super) fn check(case: &Case<'_, '_>, findings: &mut Vec<Finding>) {
    if case.service.external_name {
        return;
    }
    let pool_findings = case.lookup.balancers.of_service(case.key, case.object);
    // A pool finding already names the cause, so a finding about the Service's last warning Event would add nothing.
    if pool_findings.is_empty() {
        findings.extend(load_balancer(case, findings));
    }
    findings.extend(pool_findings);
    findings.extend(scheduler(case));
    traffic_policies(case, findings);
    if let Some(proxy) = case.service.labels.get(PROXY_NAME) {
        findings.push(
            Code::OtherProxy.note(format!(
                "kube-proxy ignores the Service, because it has the label {PROXY_NAME}={proxy}."
            )),
        );
    }
    if let Some(addresses) = case.spec().external_ips.as_ref().filter(|addresses| !addresses.is_empty()) {
        findings.push(Code::ExternalIPsDeprecated.note(format!(
            "The Service uses spec.externalIPs ({}), which Kubernetes 1.36 deprecates.",
            listed(addresses)
        )));
    }
    let ranges = case.spec().load_balancer_source_ranges.as_deref().unwrap_or_default();
    if !ranges.is_empty() && !ranges.iter().any(|range| range.ends_with("/0")) {
        findings.push(
            Code::SourceRangesRestrict.note(format!("The load balancer admits only {}.", listed(ranges))),
        );
    }
}

fn scheduler(case: &Case<'_, '_>) -> Option<Finding> {
    let value = case.object.metadata.annotations.as_ref()?.get(SCHEDULER)?;
    (!matches!(value.as_str(), "random" | "round-robin" | "source-hash")).then(|| {
        let value: String = value.chars().take(64).collect();
        Code::InvalidScheduler
            .warning(format!("The annotation {SCHEDULER} is ignored: {value:?} is not a scheduler."))
    })
}

/// Whether the objects show that a warning Event is outdated. For example, kube-apiserver's repair loop can see a new Service before its
/// IPAddress, and report that as missing.
fn is_superseded(case: &Case<'_, '_>, reason: &str) -> bool {
    let is_recorded = |origin: &Origin| origin.ledger.as_ref().is_some_and(|record| record.agrees);
    let is_true = |name| condition(case.object, name).is_some_and(|stored| stored.status == "True");
    let is_one_of = |reasons: &str| reasons.split(' ').any(|candidate| candidate == reason);
    match reason {
        "ClusterIPNotAllocated" => {
            let mut cluster_ips =
                case.explanation.addresses.iter().filter(|address| address.role == "ClusterIP");
            cluster_ips.all(|address| is_recorded(&address.origin))
        }
        "PortNotAllocated" => case.explanation.ports.iter().flat_map(|port| &port.origin).all(is_recorded),
        // While one of these is true, the finding of the same name says so.
        "EndpointsOnSilentNode" => case.snapshot.knows_silent_nodes(),
        "ReservationUnused" => case.snapshot.knows(ObjectKind::Pools),
        _ if is_one_of(ANNOUNCER_REASONS) => is_true(ANNOUNCED_CONDITION),
        _ => is_one_of(ASSIGNMENT_REASONS) && is_true(ASSIGNED_CONDITION),
    }
}

/// The finding about a missing external address or the last warning Event. An Event that repeats one of the `earlier` findings is ignored.
fn load_balancer(case: &Case<'_, '_>, earlier: &[Finding]) -> Option<Finding> {
    let is_repeated = |reason: &str| {
        let code = if reason == "TopologyAwareHintsDisabled" { Code::HintsWithheld.name() } else { reason };
        earlier.iter().any(|finding| finding.reason == code)
    };
    let event = case.snapshot.last_warning(&ObjectId::service(case.key));
    let event = event.filter(|event| !is_superseded(case, &event.reason) && !is_repeated(&event.reason));
    let event = event.map(|event| {
        let at = if event.time.is_empty() { "" } else { ", at " };
        format!("Last warning{at}{}: {}: {}", event.time, event.reason, event.message)
    });
    let has_address = case.explanation.addresses.iter().any(|address| address.role != "ClusterIP");
    if case.explanation.service.r#type != "LoadBalancer" || has_address || case.is_changed() {
        return event.map(|event| Code::WarningEvent.note(event));
    }
    let is_overdue = case.created().is_some_and(|time| case.lookup.now - time > PROVISIONING_SECONDS);
    // A pending address alone is not a failure. In a cluster without a load balancer controller, clients often use the node ports instead.
    let has_failed = event.is_some() || case.spec().allocate_load_balancer_node_ports == Some(false);
    let cause = event.or_else(|| case.lookup.balancers.no_controller(case.object));
    let cause = cause.unwrap_or_else(|| match &case.spec().load_balancer_class {
        Some(class) => format!("No controller for loadBalancerClass {class} has assigned one."),
        None => "No load balancer controller has assigned one.".to_owned(),
    });
    Some(
        Code::LoadBalancerPending
            .problem_if(is_overdue && has_failed, format!("The external address is pending. {cause}")),
    )
}

pub(super) fn references(case: &Case<'_, '_>, findings: &mut Vec<Finding>) {
    let ports = || case.explanation.ports.iter().take(case.service.ports.len());
    let references = case.lookup.references.get(case.key).filter(|_| !case.service.external_name);
    for (from, reference) in references.into_iter().flatten() {
        let name = &from.key.1;
        if from.kind == "StatefulSet" && case.lookup.advice && !case.explanation.service.headless {
            let message =
                format!("StatefulSet {name} uses this Service as its serviceName, but it is not headless.");
            findings.push(Code::ServiceNotHeadless.note(message));
        }
        if from.kind == "Route" {
            findings.extend(openshift_route(case, name, reference));
            continue;
        }
        findings.extend(backend_protocol(case, name, reference));
        let available =
            || listed(ports().map(|port| format_port(&port.name, &port.port.to_string(), &port.protocol)));
        let referenced_port = match &reference.port {
            // The Ingress and Gateway APIs require a port. Istio and Traefik can infer it.
            None if from.kind == "Ingress"
                || (from.kind.ends_with("Route") && from.kind != "IngressRoute") =>
            {
                findings.push(Code::IngressPortMissing.problem(format!(
                    "{} {name} names no port, but a reference to a Service needs one ({}).",
                    from.kind,
                    available()
                )));
                continue;
            }
            Some(IntOrText::Int(number)) if !ports().any(|port| port.port == *number) => number.to_string(),
            Some(IntOrText::Text(name)) if !ports().any(|port| port.name == *name) => name.clone(),
            _ => continue,
        };
        let message = format!(
            "{} {name} routes to port {referenced_port}, which is not a port of the Service ({}).",
            from.kind,
            available()
        );
        // Some Ingress controllers also accept the target port.
        let is_target =
            from.kind == "Ingress" && ports().any(|port| port.target_port.as_ref() == Some(&referenced_port));
        let code = Code::IngressPortMissing;
        findings.push(if is_target {
            code.warning(message + " It is the target port, which only some Ingress controllers accept.")
        } else {
            code.problem(message)
        });
    }
}

/// Checks the port of an OpenShift Route. A port name refers to the Service port, but a port number refers to the pod's port.
fn openshift_route(case: &Case<'_, '_>, route: &str, reference: &Reference) -> Option<Finding> {
    let ports = &case.service.ports;
    let targets =
        || case.applications.iter().flat_map(|app| ports.iter().filter_map(|port| app.target(port)));
    let referenced_port = match reference.port.as_ref()? {
        IntOrText::Text(name) if !ports.iter().any(|port| *port.name == **name) => name.clone(),
        IntOrText::Int(number)
            if targets().next().is_some() && !targets().any(|target| i32::from(target) == *number) =>
        {
            number.to_string()
        }
        _ => return None,
    };
    let names = ports.iter().map(|port| port.name.to_string()).filter(|name| !name.is_empty());
    let available = listed(names.chain(targets().map(|target| target.to_string())));
    let message = format!(
        "Route {route} routes to port {referenced_port}, which is neither the name nor the target of a Service port ({available})."
    );
    Some(Code::IngressPortMissing.problem(message).with_fix(Fix::RoutePort))
}

fn backend_protocol(case: &Case<'_, '_>, ingress: &str, reference: &Reference) -> Option<Finding> {
    let (tls, referenced_port) = (reference.tls?, reference.port.as_ref()?);
    let (port, _) =
        case.service.ports.iter().zip(&case.explanation.ports).find(|(_, port)| match referenced_port {
            IntOrText::Int(number) => port.port == *number,
            IntOrText::Text(name) => port.name == *name,
        })?;
    let target = case.applications.first()?.target(port)?;
    let (sent, served) = match (tls, target) {
        (false, 443 | 8443 | 9443) => ("plain HTTP", "TLS"),
        (true, 80) => ("TLS", "plain HTTP"),
        _ => return None,
    };
    Some(Code::BackendProtocolMismatch.warning(format!(
        "Ingress {ingress} sends {sent} to target port {target}, which usually serves {served}."
    )))
}

fn traffic_policies(case: &Case<'_, '_>, findings: &mut Vec<Finding>) {
    let policies = case.explanation.traffic_policies.iter();
    for policy in
        policies.filter(|policy| policy.nodes_that_drop.count > 0 && policy.nodes_with_endpoints > 0)
    {
        let is_health_checked =
            policy.policy == "externalTrafficPolicy" && case.explanation.service.r#type == "LoadBalancer";
        findings.push(if case.snapshot.related.predicted_nodes {
            Code::LocalPolicyDrops
                .note(format!("{} is Local: nodes without a pod drop the traffic.", policy.policy))
        } else if is_health_checked {
            Code::LocalPolicyDrops.note(format!(
                "{}. The load balancer's health check should keep traffic away from those nodes.",
                policy.message
            ))
        } else {
            Code::LocalPolicyDrops.warning(format!("{}.", policy.message))
        });
    }
}
