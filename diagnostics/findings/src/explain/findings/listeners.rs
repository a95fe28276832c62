//! Compares target ports and probes with the addresses on which the application listens. Those addresses are inferred from the pod spec.

use service_endpoints::objects::{Pod, Protocol, ServicePort};

use super::{Application, Case};
use crate::explain::code::Code;
use crate::explain::details::Activity;
use crate::explain::finding::Finding;
use crate::explain::profile::{Container, Meaning, Program, Setting, image_ports, normalize_key};
use crate::words::listed;

pub(super) fn check(case: &Case<'_, '_>, findings: &mut Vec<Finding>) {
    let port_findings = case.service.ports.iter().filter_map(|port| {
        case.applications.iter().find_map(|app| {
            let target = app.target(port)?;
            let server = app.profile.server(target)?;
            // The kubelet's probes connect to the pod's IP address, as Service traffic does, so a passing probe proves that the port is
            // reachable.
            if app.is_proven_ready() && server.probes_port(target) && !app.profile.host_network {
                return None;
            }
            check_loopback_listener(app, server, target)
                .or_else(|| check_listen_port(case, app, server, port, target))
        })
    });
    // A single setting or command usually determines all ports, so each code is reported once.
    let mut port_findings: Vec<Finding> = port_findings.collect();
    port_findings.sort_by_key(Finding::rank);
    port_findings.dedup_by_key(|finding| finding.reason);
    findings.extend(port_findings);
    findings.extend(case.applications.iter().find_map(|app| check_probe_ports(case, app)));
}

/// Whether a probe or a setting shows that the application listens on a port.
pub(super) fn is_known_to_listen(app: &Application<'_>, port: u16) -> bool {
    app.profile.containers.iter().any(|container| {
        (app.is_proven_ready() && container.probes_port(port))
            || app.configuration(container).own_ports().any(|(_, configured)| configured == port)
    })
}

fn check_loopback_listener(app: &Application<'_>, server: &Container, target: u16) -> Option<Finding> {
    let configuration = app.configuration(server);
    // Another container of the pod may be a proxy for this container. So a loopback setting without a port counts only if the pod has a
    // single container.
    let applies = |setting: &&Setting| {
        setting.meaning == Meaning::Loopback
            && configuration.port_of(setting).map_or(app.profile.containers.len() == 1, |port| port == target)
    };
    let evidence = match (configuration.settings().find(applies), server.program) {
        (Some(setting), _) => format!("sets {}", setting.name),
        (None, Program::Loopback(server)) => {
            format!("runs `{server}`, which listens on 127.0.0.1 by default")
        }
        _ => return None,
    };
    Some(
        Code::ListensOnLoopback
            .warning(format!("Traffic arrives at the pod's IP address, but {} {evidence}.", app.name())),
    )
}

fn check_listen_port(
    case: &Case<'_, '_>,
    app: &Application<'_>,
    server: &Container,
    port: &ServicePort,
    target: u16,
) -> Option<Finding> {
    let message =
        |problem: String| format!("Traffic goes to port {target} of {}, but {problem}.", app.name());
    // Headless Services often have a placeholder port, because they only provide DNS records.
    if case.explanation.service.headless && !server.ports.contains(&target) {
        return None;
    }
    if server.program == Program::Idle {
        return Some(Code::NotListening.warning(message("its command starts no server".to_owned())));
    }
    let configuration = app.configuration(server);
    let defaults = if server.program == Program::Image { image_ports(&server.image) } else { &[] };
    if port.protocol != Protocol::Tcp || configuration.mentions(target) {
        return None;
    }
    let is_unused = |other: u16| {
        !server.ports.contains(&other)
            && !case.service.ports.iter().any(|port| app.target(port) == Some(other))
    };
    let is_for_port = |setting: &Setting| {
        let after_name = setting.key.rsplit_once(&normalize_key(&port.name)).filter(|_| port.name.len() > 2);
        // A configuration file may describe several servers, so a port from a file is ignored if a probe uses the target port.
        let is_overruled_by_probe =
            server.probes_port(target) && setting.name.contains('.') && setting.key != "listen";
        !is_overruled_by_probe
            && ((setting.meaning == Meaning::Port { main: true } && server.ports.len() <= 1)
                || after_name.is_some_and(|(_, rest)| {
                    ["port", "bind", "listen", "addr"].iter().any(|word| rest.starts_with(word))
                }))
    };
    if let Some((setting, other)) =
        configuration.own_ports().find(|(setting, other)| is_for_port(setting) && is_unused(*other))
    {
        return Some(Code::NotListening.warning(message(format!("{} sets port {other}", setting.name))));
    }
    if let Some(default) = defaults.first().filter(|_| configuration.complete && !defaults.contains(&target))
        && (server.ports.is_empty() || server.ports.contains(&target))
    {
        let problem = format!(
            "the image {} listens on {default} by default, and nothing configures {target}",
            server.image
        );
        return Some(Code::NotListening.warning(message(problem)));
    }
    if !server.ports.is_empty() || server.probes_port(target) || defaults.contains(&target) {
        return None;
    }
    let bound_ports =
        configuration.own_ports().filter(|(setting, _)| setting.key.contains("addr")).map(|(_, port)| port);
    let others = listed(
        bound_ports
            .chain(server.probes.iter().filter_map(|probe| probe.port))
            .filter(|other| is_unused(*other)),
    );
    (!others.is_empty()).then(|| {
        Code::NotListening
            .note(message(format!("it declares no ports, and its settings and probes use {others}")))
    })
}

/// Whether a pod is not ready because it fails a probe.
fn fails_probe(case: &Case<'_, '_>, pod: &Pod) -> bool {
    let detail = case.snapshot.pods.get(&(case.key.0.clone(), pod.name.to_string()));
    let container = detail.and_then(|detail| detail.container.as_ref());
    !pod.terminating
        && container.is_some_and(|container| container.activity == Activity::FailingProbe)
        && case.snapshot.node_failure_of(&case.service.namespace, pod).is_none()
}

/// Reports the first probe whose port is not declared in the pod.
fn check_probe_ports(case: &Case<'_, '_>, app: &Application<'_>) -> Option<Finding> {
    let containers = &app.profile.containers;
    let mut probes =
        containers.iter().flat_map(|container| container.probes.iter().map(move |probe| (container, probe)));
    probes.find_map(|(container, probe)| {
        let subject = || format!("The {} of container {} in {}", probe.field, container.name, app.name());
        // For a manifest, an undeclared port name is reported on the workload instead, with the line number.
        if let Some(name) = probe.missing_name.as_ref().filter(|_| !app.is_predicted()) {
            let message =
                format!("{} uses port \"{name}\", which the container does not declare.", subject());
            return Some(if app.pod.ready {
                Code::ProbePortMissing.note(message)
            } else {
                Code::ProbePortMissing.problem(message)
            });
        }
        let port = probe.port.filter(|port| !containers.iter().any(|other| other.ports.contains(port)))?;
        // Many servers have a separate health port that they do not declare. In contrast, a probe that was copied from another
        // workload by mistake usually has a popular port number, such as 80 or 8080.
        let may_be_copied =
            matches!(port, 80 | 443 | 3000 | 5000 | 8000 | 8080) || !image_ports(&container.image).is_empty();
        let is_plausible = (!may_be_copied && container.ports.len() > 1)
            || app.is_proven_ready()
            || app.configuration(container).mentions(port)
            || image_ports(&container.image).contains(&port)
            || container.ports.is_empty()
            || case.service.ports.iter().any(|service_port| app.target(service_port) == Some(port));
        let message = || {
            format!(
                "{} uses port {port}, but the container declares {}.",
                subject(),
                match &container.ports[..] {
                    [] => "no ports".to_owned(),
                    ports => format!("only {}", listed(ports)),
                }
            )
        };
        let code = Code::ProbePortNotDeclared;
        if is_plausible {
            return case.lookup.advice.then(|| code.note(message()));
        }
        let explains_unready_pods = case.explanation.counts.ready == 0
            && probe.field != "livenessProbe"
            && case.pods.iter().any(|pod| fails_probe(case, pod));
        Some(if explains_unready_pods {
            code.problem(message())
        } else if may_be_copied && container.ports.len() == 1 {
            code.warning(message())
        } else {
            code.note(message())
        })
    })
}
