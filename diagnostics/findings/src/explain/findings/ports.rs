//! Compares target ports with the ports that the selected pods declare.
//!
//! An undeclared port name is a problem, because no endpoint gets the port. An undeclared port number is only a warning, because a
//! container may listen on a port that it does not declare.

use service_endpoints::objects::{NamedPort, ServicePort, TargetPort};

use super::{Application, Backends, Case, listeners};
use crate::explain::code::Code;
use crate::explain::details::{describe_port, format_port};
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::report::{PodState, Severity};
use crate::words::{counted, listed};

/// The sidecars of common service meshes have these words in their port names, and use the port numbers in `SIDECAR_PORTS`.
const SIDECAR_WORDS: [&str; 5] = ["dapr", "envoy", "istio", "linkerd", "proxy"];
const SIDECAR_PORTS: [i32; 6] = [3500, 4191, 15020, 15021, 15090, 20200];

pub(super) fn check(case: &Case<'_, '_>, findings: &mut Vec<Finding>) {
    for (port, spec) in case.service.ports.iter().zip(service_api::service::ports(case.spec())) {
        // The name of a headless Service resolves to its pods, whichever ports they have.
        let worst = if case.explanation.service.headless { Severity::Warning } else { Severity::Problem };
        let finding = check_target_port(case, port, spec.port);
        findings.extend(finding.map(|finding| Finding { severity: finding.severity.max(worst), ..finding }));
        findings.extend(check_duplicate_port_name(case, port));
        findings.extend(check_crossed_ports(case, port, spec.port));
        let mut targets = case.backends.iter().filter_map(|group| port.target_number(group.ports));
        if case.explanation.service.headless
            && let Some(target) = targets.find(|target| *target != spec.port)
        {
            findings.push(Code::HeadlessPortMapping.note(format!(
                "A headless Service does not translate port {} to {target}: clients connect to the pods directly.",
                spec.port
            )));
        }
    }
}

impl<'a> Backends<'a> {
    /// The ports with this name or number, of any protocol.
    fn declared_as(&self, target: &TargetPort) -> &[&'a NamedPort] {
        self.by_target.get(target).map_or(&[], Vec::as_slice)
    }

    /// The ports that match the target and the protocol of `port`.
    fn serving(&self, port: &ServicePort) -> impl Iterator<Item = &'a NamedPort> {
        self.declared_as(&port.target).iter().copied().filter(|declared| declared.protocol == port.protocol)
    }
}

fn check_target_port(case: &Case<'_, '_>, port: &ServicePort, number: i32) -> Option<Finding> {
    let (with_port, without_port): (Vec<&Backends<'_>>, Vec<_>) =
        case.backends.iter().partition(|group| group.serving(port).next().is_some());
    let group = without_port.iter().find(|group| !group.ports.is_empty()).or(without_port.first())?;
    let (pod, protocol) = (case.name_of(group.example), port.protocol.name());
    let declared = match group.ports {
        [] => "no ports".to_owned(),
        ports => format!("only {}", listed(ports.iter().map(describe_port))),
    };
    let count = |groups: &[&Backends<'_>]| groups.iter().map(|group| group.count).sum::<usize>();
    let affected_pods =
        format!("{} of {}", count(&without_port), counted(count(&without_port) + count(&with_port), "pod"));
    let other_protocol = group.declared_as(&port.target).first();
    let gets_sidecars = case.snapshot.related.gets_sidecars(&case.service.namespace, &group.example.name);
    Some(match (&port.target, with_port.is_empty(), other_protocol) {
        (TargetPort::Name(name), true, None) if gets_sidecars => {
            let message = format!(
                "Port {number} targets the {protocol} port named \"{name}\", but {pod} declares {declared}. An injected sidecar may add it."
            );
            let code = Code::NamedPortMissing;
            if SIDECAR_WORDS.iter().any(|word| name.contains(word)) { code.note(message) } else { code.warning(message) }
        }
        (TargetPort::Name(name), true, Some(other)) => Code::NamedPortMissing.problem(format!(
            "Port {number} is {protocol}, but {pod} declares its target port \"{name}\" as {}.",
            describe_port(other)
        )),
        (TargetPort::Name(name), true, None) => Code::NamedPortMissing.problem(format!(
            "Port {number} targets the {protocol} port named \"{name}\", but {pod} declares {declared}."
        )),
        (TargetPort::Name(name), false, _) => {
            let message = format!(
                "Port {number} targets the {protocol} port named \"{name}\", which is missing on {affected_pods}: {pod} declares {declared}."
            );
            if let Some(family) = family_without_port(case, &format!("{name}/{protocol}")) {
                let pods = if case.service.families.len() > 1 { format!("{family} pod") } else { "pod".to_owned() };
                Code::NamedPortMissing.problem(format!("{message} No ready {pods} has it.")).with_fix(Fix::NamePortInOtherPods)
            } else if is_selected_by_mistake(case, port, group, &with_port) {
                Code::MixedBackends.warning(message)
            } else {
                Code::NamedPortMissing.warning(message).with_fix(Fix::NamePortInOtherPods)
            }
        }
        (TargetPort::Number(target), false, _) => Code::MixedBackends.warning(format!(
            "Port {number} also sends traffic to pods that do not declare {target}/{protocol} ({affected_pods}): {pod} declares {declared}."
        )),
        (TargetPort::Number(target), true, Some(other)) => Code::ProtocolMismatch.warning(format!(
            "Port {number} is {protocol}, but {pod} declares its target port {target} as {}.",
            other.protocol.name()
        )),
        (TargetPort::Number(_), true, None) if group.ports.is_empty() => return None,
        (TargetPort::Number(target), true, None) => {
            let code = Code::TargetPortNotDeclared;
            let message = format!("Port {number} targets {target}/{protocol}, but {pod} declares {declared}.");
            let listens = |app| u16::try_from(*target).is_ok_and(|port| listeners::is_known_to_listen(app, port));
            if case.applications.iter().any(listens) {
                code.note(format!("{message} Its settings or probes do use {target}."))
            } else if group.ports.iter().any(|declared| declared.number == number) {
                code.warning(format!("{message} port and targetPort may be swapped."))
            } else if gets_sidecars && SIDECAR_PORTS.contains(target) {
                code.note(format!("{message} An injected sidecar may listen on that port."))
            } else if case.service.ports.iter().any(|other| group.serving(other).next().is_some()) {
                // Another port of the Service does match. Additional ports, such as a metrics port, are often left undeclared.
                code.note(message)
            } else {
                code.warning(message)
            }
        }
    })
}

/// An IP family that has ready pods, all of which lack the named `port`.
fn family_without_port(case: &Case<'_, '_>, port: &String) -> Option<&'static str> {
    case.service.slice_families().iter().map(|family| family.name()).find(|family| {
        let pods = case.explanation.pods.iter().filter(|pod| {
            pod.families.iter().any(|verdict| verdict.family == *family && verdict.state == PodState::Ready)
        });
        pods.clone().next().is_some() && pods.clone().all(|pod| pod.missing_ports.contains(port))
    })
}

/// Whether the pods that lack a named port belong to another application, such as an exporter. Otherwise they are real backends that only
/// fail to name their port.
fn is_selected_by_mistake(
    case: &Case<'_, '_>,
    port: &ServicePort,
    group: &Backends<'_>,
    with_port: &[&Backends<'_>],
) -> bool {
    let workload = |group: &Backends<'_>| {
        Application::of(case.snapshot, &case.service.namespace, &group.example.name).map(|app| app.workload())
    };
    let is_variant_of = |other: &&Backends<'_>| {
        let number = port.target_number(other.ports);
        workload(other) == workload(group)
            || group.ports.iter().any(|declared| Some(declared.number) == number)
    };
    // A Service may deliberately send each of its ports to different pods.
    let has_any_port = case.service.ports.iter().any(|port| group.by_target.contains_key(&port.target));
    !has_any_port && !with_port.iter().any(is_variant_of)
}

/// Reports two different ports of one pod that have the same name.
fn check_duplicate_port_name(case: &Case<'_, '_>, port: &ServicePort) -> Option<Finding> {
    case.backends.iter().find_map(|group| {
        let mut matching = group.serving(port);
        let first = matching.next()?;
        let second = matching.find(|other| other.number != first.number)?;
        Some(Code::DuplicatePortName.warning(format!(
            "Ports {} and {} of {} are both named \"{}\". Only the first receives traffic.",
            first.number,
            second.number,
            case.name_of(group.example),
            first.name
        )))
    })
}

/// Reports a Service port that seems to target the wrong container port, such as a port named `http` that targets the port `metrics`.
fn check_crossed_ports(case: &Case<'_, '_>, port: &ServicePort, number: i32) -> Option<Finding> {
    let group = case.backends.first()?;
    let reached = group.serving(port).next()?;
    let message = |problem: &str| {
        format!(
            "Port {} targets {} of {}, {problem}.",
            format_port(&port.name, &number.to_string(), port.protocol.name()),
            describe_port(reached),
            case.name_of(group.example)
        )
    };
    let is_tls_port = reached.number % 1000 == 443 || reached.number == 10250;
    if number == 443 && (reached.number == 80 || (&*reached.name == "http" && !is_tls_port)) {
        // Load balancers that terminate TLS are configured by annotations.
        let mut annotations = case.object.metadata.annotations.iter().flatten();
        let terminates_tls =
            annotations.any(|(key, _)| ["ssl", "tls", "cert"].iter().any(|word| key.contains(word)));
        return (!terminates_tls)
            .then(|| Code::PortsCrossed.note(message("but a Service does not terminate TLS")));
    }
    let is_auxiliary = |name: &str| ["metric", "health", "prom"].iter().any(|word| name.contains(word));
    let intended = group
        .declared_as(&TargetPort::Name(port.name.clone()))
        .iter()
        .copied()
        .find(|other| other.number != reached.number && other.protocol == port.protocol)
        .filter(|_| !port.name.is_empty() && reached.name != port.name)?;
    // It is common to have one Service for each container port, and to name the port `http` in all of these Services.
    let is_dedicated = case.service.ports.len() == 1
        && (is_auxiliary(&case.key.1) || !(is_auxiliary(&reached.name) || is_auxiliary(&port.name)));
    let same_container = |app: &Application<'_>| {
        app.profile.containers.iter().any(|container| {
            [intended, reached]
                .iter()
                .all(|port| container.ports.iter().any(|declared| i32::from(*declared) == port.number))
        })
    };
    let mut namesakes = case.service.ports.iter().filter(|other| other.name == reached.name);
    let is_swapped = namesakes.any(|other| group.serving(other).any(|declared| declared == intended));
    let message = message(&format!("which also has {}", describe_port(intended)));
    if is_dedicated {
        None
    } else if is_swapped || is_auxiliary(&reached.name) != is_auxiliary(&port.name) {
        Some(Code::PortsCrossed.warning(message))
    } else {
        // If the two ports belong to different containers, the setup is often deliberate: `reached` is a proxy in front of `intended`.
        case.applications.iter().any(same_container).then(|| Code::PortsCrossed.note(message))
    }
}
