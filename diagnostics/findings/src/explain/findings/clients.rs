//! Compares the addresses in the settings of client pods with the Services that those addresses are meant to reach.

use foldhash::HashMap;
use service_allocators::pools::Value;
use service_api::service::ports;

use super::absence::{self, Absent};
use super::{Application, Case, Lookup, isolation};
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::profile::{Meaning, Setting, image_ports, is_for_browser, is_loopback};
use crate::explain::related::Key;
use crate::words::listed;

/// The maximum number of findings about the clients of one Service.
const MAX_FINDINGS: usize = 3;

/// An application, with one of its settings that points at a Service.
pub(super) struct Client<'s> {
    pub(crate) app: Application<'s>,
    setting: &'s Setting,
    host: &'s str,
    port: Option<u16>,
    host_match: HostMatch,
}

/// How a host name relates to the Service.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HostMatch {
    Exact,
    ClusterIp,
    /// The host name is the DNS name of a single pod of the Service.
    Pod,
    WrongName,
    Localhost,
}

pub(super) type Clients<'s> = HashMap<&'s Key, Vec<Client<'s>>>;

/// Returns the clients of each Service, and the hosts that resolve to no Service.
pub(super) fn index<'s>(lookup: &Lookup<'s>) -> (Clients<'s>, Vec<(Application<'s>, &'s str)>) {
    let (mut clients, mut unresolved) = (Clients::default(), Vec::new());
    let mut resolved = HashMap::default();
    for app in lookup.applications.iter().filter(|app| !lookup.snapshot.related.is_context(&app.id())) {
        for container in app.profile.containers.iter().chain(&app.profile.init_containers) {
            let configuration = app.configuration(container);
            for setting in configuration.settings() {
                let Meaning::Remote { host, implied_port } = &setting.meaning else { continue };
                let implied_port = implied_port.filter(|_| !configuration.is_port_appended(setting));
                let port = configuration.port_of(setting).or(implied_port);
                let service = if is_loopback(host) {
                    service_meant_by_localhost(lookup, app, setting, port)
                        .map(|key| (key, HostMatch::Localhost))
                } else {
                    *resolved
                        .entry((app.namespace, host, port))
                        .or_insert_with(|| resolve(lookup, app.namespace, host, port))
                };
                if let Some((key, host_match)) = service
                    .filter(|(_, host_match)| *host_match != HostMatch::WrongName || !app.profile.custom_dns)
                {
                    clients.entry(key).or_default().push(Client {
                        app: *app,
                        setting,
                        host,
                        port,
                        host_match,
                    });
                } else {
                    unresolved.push((*app, host.as_str()));
                }
            }
        }
    }
    (clients, unresolved)
}

/// Resolves `host` to a Service, as seen from a pod in `client_namespace`. If the name is wrong, returns the Service that was probably
/// meant.
fn resolve<'s>(
    lookup: &Lookup<'s>,
    client_namespace: &'s str,
    host: &'s str,
    port: Option<u16>,
) -> Option<(&'s Key, HostMatch)> {
    if let Ok(ip) = host.parse() {
        let value = Value::Address(ip);
        let holders = lookup
            .holders
            .get(&value)
            .filter(|_| !lookup.snapshot.related.example_values.contains(&value))?;
        return Some((*holders.first()?, HostMatch::ClusterIp));
    }
    // A multi-cluster Service may be exported by any cluster.
    if host.ends_with(".clusterset.local") {
        return None;
    }
    let names = lookup.names();
    let exact =
        |namespace: &str, name: &str| names.anywhere(name, namespace).filter(|key| key.0 == namespace);
    let labels: Vec<&str> = host.split('.').collect();
    let svc_position = labels.iter().skip(1).position(|label| *label == "svc").map(|position| position + 1);
    let (pod, name, namespace) = match (&labels[..svc_position.unwrap_or(labels.len())], svc_position) {
        (&[name], Some(_)) | (&[name, .., "cluster", "local"], None) => {
            return Some((names.anywhere(name, client_namespace)?, HostMatch::WrongName));
        }
        (&[name], None) => (None, name, client_namespace),
        (&[pod, name], None)
            if exact(name, pod).is_none()
                && pod.ends_with(|c: char| c.is_ascii_digit())
                && pod.contains('-') =>
        {
            (Some(pod), name, client_namespace)
        }
        (&[name, namespace], _) => (None, name, namespace),
        (&[pod, name, namespace], _) => (Some(pod), name, namespace),
        _ => return None,
    };
    if let Some(key) = exact(namespace, name) {
        let domain = host.split_once(".svc.").map_or("", |(_, domain)| domain);
        let is_mistyped = domain != "cluster.local"
            && (domain == "cluster"
                || domain == "local"
                || domain.starts_with("cluster.local")
                || strsim::osa_distance(domain, "cluster.local") <= 2);
        return Some((
            key,
            if is_mistyped { HostMatch::WrongName } else { pod.map_or(HostMatch::Exact, |_| HostMatch::Pod) },
        ));
    }
    // A dotted name without `svc` may be a host outside the cluster. The name may also refer to a namespace that was not read.
    let is_namespace_read = namespace == client_namespace || names.has_namespace(namespace);
    let is_pod = lookup
        .snapshot
        .index
        .namespace(client_namespace)
        .is_some_and(|cached| cached.pods.get(host).is_some_and(|(pod, _)| pod.hostname.is_some()));
    if name == "kubernetes"
        || (is_pod && port.is_none())
        || lookup.snapshot.related.operators.may_create_service(namespace, name)
        || !lookup.snapshot.has_all_services()
        || (!is_namespace_read && svc_position.is_none() && namespace != "default")
    {
        return None;
    }
    let elsewhere = names
        .anywhere(name, client_namespace)
        .filter(|key| is_namespace_read || lookup.snapshot.related.created.contains(*key));
    let service_of_workload = || lookup.services_of(lookup.workload(namespace, name)?).next();
    Some((
        elsewhere.or_else(|| names.similar(namespace, name, port)).or_else(service_of_workload)?,
        HostMatch::WrongName,
    ))
}

/// A variable such as `DB_HOST=localhost` is a mistake if the pod runs no such server. Returns the Service that was probably meant.
fn service_meant_by_localhost<'s>(
    lookup: &Lookup<'s>,
    app: &Application<'s>,
    setting: &Setting,
    port: Option<u16>,
) -> Option<&'s Key> {
    let [container] = &app.profile.containers[..] else { return None };
    let is_variable = setting.name.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
    let port =
        port.or_else(|| image_ports(&setting.name.split('_').next()?.to_lowercase()).first().copied())?;
    let is_browser_url = is_for_browser(&setting.key)
        || ["baseurl", "rooturl", "siteurl"].iter().any(|end| setting.key.ends_with(end));
    if !is_variable
        || is_browser_url
        || app.profile.host_network
        || container.ports.contains(&port)
        || matches!(port, 80 | 443)
    {
        return None;
    }
    lookup.names().with_port(app.namespace, port).filter(|key| !lookup.selects(key, app))
}

pub(super) fn check(case: &Case<'_, '_>, found: &mut Vec<Finding>) {
    let clients = case.lookup.clients.get(case.key).map_or(&[][..], Vec::as_slice);
    let mut last = None;
    let findings = clients.iter().filter_map(|client| Some((client, check_client(case, client)?)));
    let distinct = findings.filter(|(client, finding)| {
        let key = (&client.app.pod.name, finding.reason);
        last.replace(key) != Some(key)
    });
    found.extend(distinct.map(|(_, finding)| finding).take(MAX_FINDINGS));
    found.extend(check_peer_discovery(case, clients));
}

/// Reports a deadlock: an init container waits for a Service, but all backends of that Service belong to the container's own workload.
pub(super) fn check_init_deadlock(case: &Case<'_, '_>) -> Option<Finding> {
    let [app] = &case.applications[..] else { return None };
    let full_name = format!("{}.{}.svc.cluster.local.", case.key.1, case.key.0);
    let needs_ready_pod = case.explanation.service.headless && !case.service.publish_not_ready;
    let wait = app.profile.waits.iter().find(|wait| {
        full_name.starts_with(&format!("{}.", wait.host)) && (!wait.resolves_only || needs_ready_pod)
    })?;
    Some(Code::WaitsForItself.warning(format!(
        "An init container of {} waits for {}, which only the pods of the same workload serve, so the first pod can never start.",
        app.name(),
        wait.host
    )))
}

fn check_client(case: &Case<'_, '_>, client: &Client<'_>) -> Option<Finding> {
    // Describes the client and the address that it uses, followed by a clause that states the problem.
    let message = |problem: &str| {
        let port = client.port.map_or_default(|port| format!(":{port}"));
        let location = if **client.app.namespace == case.key.0 {
            String::new()
        } else {
            format!(" in namespace {}", client.app.namespace)
        };
        format!(
            "The client {}{location} uses {}{port} ({}), {problem}.",
            client.app.name(),
            client.host,
            client.setting.name
        )
    };
    let (namespace, name) = case.key;
    if client.host_match == HostMatch::ClusterIp {
        return wrong_port(case, client).map(|problem| Code::ClientPortMismatch.warning(message(&problem)));
    }
    if is_for_browser(&client.setting.key) {
        return Some(
            Code::ClientOutsideCluster
                .warning(message("but that variable is for the browser, which cannot resolve Service names")),
        );
    }
    let wrong_host = match client.host_match {
        HostMatch::WrongName => {
            Some(format!("which names no known Service. This Service is {name}.{namespace}.svc"))
        }
        HostMatch::Localhost => {
            Some(format!("which is the client's own pod. This Service is {name}.{namespace}.svc"))
        }
        HostMatch::Pod
            if !case.pods.is_empty()
                && !case.pods.iter().any(|pod| pod.subdomain.as_deref() == Some(name)) =>
        {
            Some(format!(
                "but the pods have no DNS records under this Service: no pod has the subdomain or serviceName {name}"
            ))
        }
        _ => None,
    };
    if let Some(problem) = wrong_host {
        let finding = Code::ClientHostMismatch.warning(message(&problem));
        if client.host_match != HostMatch::WrongName {
            return Some(finding);
        }
        return Some(absence::adjust_severity(
            case.snapshot,
            &client.app.id(),
            missing_service(case, client),
            finding,
        ));
    }
    let connects = client.port.is_some() || client.setting.key.ends_with("host");
    if let Some(setting) = client.app.profile.node_dns.filter(|_| connects && !client.app.profile.custom_dns)
    {
        return Some(
            Code::ClientWithoutClusterDNS.warning(message(&format!("but {setting} bypasses cluster DNS"))),
        );
    }
    if let Some(problem) = wrong_port(case, client) {
        return Some(Code::ClientPortMismatch.warning(message(&problem)));
    }
    // A server sends its advertised address to its clients, and does not connect to that address itself.
    if client.setting.key.contains("advertise") {
        return None;
    }
    isolation::check_client_access(case, &client.app, client.port, &message)
}

/// Describes the Service that would have to exist for the client's host name to be correct.
fn missing_service<'a>(case: &Case<'a, '_>, client: &Client<'a>) -> Absent<'a> {
    let mut labels = client.host.split('.').take_while(|label| !matches!(*label, "svc" | "cluster"));
    let name = labels.next().unwrap_or_default();
    let namespace = labels.last().unwrap_or(client.app.namespace);
    Absent::Service { namespace, name, closest: Some(case.key) }
}

fn wrong_port(case: &Case<'_, '_>, client: &Client<'_>) -> Option<String> {
    let (client_port, service_ports) = (client.port?, ports(case.spec()));
    let server = case.applications.first();
    let targets = || case.service.ports.iter().map(|port| server?.target(port));
    let position = service_ports.iter().position(|port| port.port == i32::from(client_port));
    let is_target = targets().any(|target| target == Some(client_port));
    if case.explanation.service.headless || client.host_match == HostMatch::Pod {
        let target = targets().nth(position?)?.filter(|_| !is_target)?;
        return Some(format!("but that name resolves to the pods, whose port is {target}"));
    }
    let role = if is_target {
        "the target port"
    } else if service_ports.iter().any(|port| port.node_port == Some(client_port.into())) {
        "the node port"
    } else {
        "not one of its ports"
    };
    (position.is_none() && !case.service.external_name).then(|| {
        format!(
            "but the Service listens on {}; {client_port} is {role}",
            listed(service_ports.iter().map(|port| port.port))
        )
    })
}

/// Reports pods that find each other through a headless Service. Such pods cannot resolve each other's names until they are ready.
fn check_peer_discovery(case: &Case<'_, '_>, clients: &[Client<'_>]) -> Option<Finding> {
    if !case.explanation.service.headless || case.service.publish_not_ready {
        return None;
    }
    let peer = clients.iter().find(|client| {
        (client.host_match == HostMatch::Pod
            || (client.host_match == HostMatch::Exact && !client.app.pod.ready))
            && !client.app.is_proven_ready()
            && case.lookup.selects(case.key, &client.app)
            && client.app.profile.containers.iter().any(|container| container.has_probe("readinessProbe"))
    })?;
    Some(Code::PeersNotPublished.note(format!(
        "The peers of {} are found through {}, but a pod has no DNS record until it is ready.",
        peer.app.name(),
        peer.host
    )))
}
