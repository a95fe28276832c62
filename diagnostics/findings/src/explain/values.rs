//! Explains an address, a node port or a ServiceCIDR: what uses it, and how to free it.
//!
//! A "verdict" in this module is a tuple of the allocation state, a message that describes the state, and advice for the user.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use service_allocation::ledger::Record;
use service_allocation::servicecidr::plan::{self, GRACE, Hold, Range};
use service_allocators::load_balancer::ingress;
use service_allocators::pools::Unavailable;
use service_allocators::pools::Value;
use service_allocators::ranges::{self, Objects, ReportOptions};
use service_allocators::{NodePortRange, ServiceKey, ServicePrefix};
use service_api::service::{ports, spec_of};
use service_client::objects::ObjectKind;

use super::findings::balancers::Balancers;
use super::origin::Origins;
use super::report::others::{
    AddressExplanation, AllocationState, CidrExplanation, CidrPart, NodePortExplanation, PORT_RANGE,
};
use super::report::{API_VERSION, LedgerSummary, Origin, TruncatedList, Unknown};
use super::service::{changes, events, unknown};
use super::snapshot::Snapshot;
use super::{Settings, claims};
use crate::words::{counted, listed};

/// The maximum number of Services that are listed as using a range.
const MAX_NAMED: usize = 10;

/// Advice for a node port that kube-apiserver still counts as allocated, although no object uses it.
///
/// kube-apiserver frees such a port on the third run of its repair loop. The loop pauses for three minutes between runs, so freeing the
/// port can take slightly more than nine minutes.
const LEAKED_PORT_ADVICE: &str = "If a request fails with \"already allocated\", retry later: kube-apiserver keeps the port of a failed \
    update for up to ten minutes.";

/// If the cluster depends on `service`, returns the name of the component behind that Service.
fn essential_backend(service: &str) -> Option<&'static str> {
    match service {
        "default/kubernetes" => Some("the API server"),
        "kube-system/kube-dns" | "kube-system/coredns" | "openshift-dns/dns-default" => Some("cluster DNS"),
        _ => None,
    }
}

/// Explains an address.
#[must_use]
pub fn address(snapshot: &Snapshot, ip: IpAddr) -> AddressExplanation {
    let origins = Origins::new(snapshot);
    let mut origin = origins.of(Value::Address(ip), owner(snapshot, Value::Address(ip)));
    let services_with = |uses_address: fn(&Service, IpAddr) -> bool| {
        let all = snapshot.services.iter().filter(move |(_, service)| uses_address(service, ip));
        all.map(|((namespace, name), _)| format!("{namespace}/{name}")).collect::<Vec<_>>()
    };
    let holders = services_with(|service, address| claims::has(service, Value::Address(address)));
    let pods = snapshot.pods_with(ip);
    let (state, message, how_to_free) = address_state(snapshot, &origin, &holders);
    let usable = origin.band.is_some();
    let why = if snapshot.knows(ObjectKind::Cidrs) {
        origins.policy().why_unavailable(Value::Address(ip))
    } else {
        origins.pools.why_withheld(Value::Address(ip), snapshot.now)
    };
    let mut unknown = unknown(snapshot, "", &ip.to_string());
    let is_unused = state == AllocationState::Free && pods.is_empty() && snapshot.knows(ObjectKind::Services);
    let mut verdict = match state {
        AllocationState::Free if !pods.is_empty() => (
            AllocationState::Pod,
            format!("the address of pod {}; {}", pods.join(", "), origin.message),
            "It is freed when the pod is deleted. `explain pod` lists the pod's Services.".to_owned(),
        ),
        AllocationState::Free if !snapshot.listed_in.is_empty() => {
            let listings = snapshot
                .listed_in
                .iter()
                .map(|((namespace, name), object)| format!("{object} of Service {namespace}/{name}"));
            let advice = "A backend has this address, so do not use it for a Service.";
            (AllocationState::Unavailable, format!("an endpoint in {}", listed(listings)), advice.to_owned())
        }
        AllocationState::Free if !snapshot.knows(ObjectKind::Services) => {
            inconclusive(snapshot, ObjectKind::Services)
        }
        AllocationState::Free if !usable && let Some(description) = other_use(snapshot, ip) => {
            unknown.retain(|gap| gap.kind != ObjectKind::Cidrs.name());
            (AllocationState::Unavailable, description, "It is not for use as a cluster IP.".to_owned())
        }
        AllocationState::Free if let Some(why) = &why => {
            unavailable(why, &origin, "Choose another address. `ranges` lists the ServiceCIDRs.")
        }
        AllocationState::Free if !snapshot.knows(ObjectKind::Cidrs) => {
            inconclusive(snapshot, ObjectKind::Cidrs)
        }
        AllocationState::Free => (
            state,
            message,
            how_to_request(snapshot, &origin, "This address is free. Request it with spec.clusterIP."),
        ),
        _ => (state, message, how_to_free),
    };
    if is_unused
        && let Some((message, pool_verdict)) = load_balancer_pool_verdict(snapshot, ip)
        && (pool_verdict.0 != AllocationState::Free || snapshot.listed_in.is_empty())
    {
        origin = Origin { message, ..Origin::default() };
        verdict = pool_verdict;
        unknown.retain(|gap| gap.kind != ObjectKind::Cidrs.name());
    }
    let (state, message, how_to_free) = verdict;
    let with_role = |role: &str, services: Vec<String>| {
        services.into_iter().map(|service| format!("{service} ({role})")).collect::<Vec<_>>()
    };
    let mut services = with_role("cluster IP", holders);
    services.extend(with_role("external IP", services_with(has_external_ip)));
    services.extend(with_role("load balancer", services_with(has_load_balancer_ip)));
    AddressExplanation {
        api_version: API_VERSION,
        kind: "AddressExplanation",
        address: ip.to_string(),
        holding: state,
        message,
        origin,
        services,
        pods,
        frees: how_to_free,
        changes: changes(snapshot, "", &ip.to_string()),
        unknown,
    }
}

/// The first Service that has `value` as a cluster IP or node port.
fn owner(snapshot: &Snapshot, value: Value) -> Option<&Service> {
    snapshot.services.values().find(|service| claims::has(service, value))
}

/// Returns a description if `ip` is the address of a node, or an external address of a Service.
fn other_use(snapshot: &Snapshot, ip: IpAddr) -> Option<String> {
    if let Some((name, _)) = snapshot.related.pools.nodes.iter().find(|(_, node)| node.has_address(ip)) {
        return Some(format!("an address of Node {name}"));
    }
    let mut services = snapshot.services.iter();
    let ((namespace, name), _) =
        services.find(|(_, service)| has_external_ip(service, ip) || has_load_balancer_ip(service, ip))?;
    Some(format!("an external address of Service {namespace}/{name}"))
}

/// The verdict for an unused value that is not free. `remedy` is the advice if the value is in no usable range.
fn unavailable(why: &Unavailable, origin: &Origin, remedy: &str) -> (AllocationState, String, String) {
    let only = |owner: Option<&ServiceKey>| {
        owner.map_or_else(|| "No Service".to_owned(), |owner| format!("Only Service {owner}"))
            + " can request it now."
    };
    let advice = match why {
        Unavailable::Reserved { owner, .. } => only(Some(owner)),
        Unavailable::Cooling { owner, keeper, .. } => {
            format!("{} To free it sooner, shorten the coolDownSeconds of {keeper}.", only(owner.as_ref()))
        }
        Unavailable::MaybeCooling(_) => "Only a request shows whether it is free.".to_owned(),
        Unavailable::Confined(pool) => format!("To use it, add it to ServicePool {pool}, or allow fallback."),
        Unavailable::NotReady | Unavailable::OutOfRange | Unavailable::Excluded(_) => remedy.to_owned(),
    };
    let message = match why {
        Unavailable::OutOfRange => format!("cannot be allocated: {}", origin.message),
        Unavailable::NotReady => format!("cannot be allocated: {why}; {}", origin.message),
        Unavailable::Excluded(_) => format!("cannot be assigned: {why}"),
        _ => format!("{why}; {}", origin.message),
    };
    (AllocationState::Unavailable, message, advice)
}

/// Whether only the members of a ServicePool can get its values.
pub(crate) fn is_exclusive(snapshot: &Snapshot, name: &str) -> bool {
    snapshot.pools.iter().any(|pool| pool.spec.exclusive && pool.metadata.name.as_deref() == Some(name))
}

/// The advice for a free value, which is `usual` unless the value is in an exclusive pool.
fn how_to_request(snapshot: &Snapshot, origin: &Origin, usual: &str) -> String {
    match &origin.pool {
        Some(name) if is_exclusive(snapshot, name) => {
            format!("ServicePool {name} is exclusive, so only the Services that it selects can request it.")
        }
        _ => usual.to_owned(),
    }
}

/// Returns the origin and the verdict for an address from a load balancer pool.
fn load_balancer_pool_verdict(
    snapshot: &Snapshot,
    ip: IpAddr,
) -> Option<(String, (AllocationState, String, String))> {
    let balancers = Balancers::new(snapshot, snapshot.now);
    let holders: Vec<_> = snapshot
        .services
        .iter()
        .filter(|(key, service)| balancers.addresses(key, service).contains(&ip))
        .collect();
    let Some((_, holder)) = holders.first() else {
        let origin = format!("in {}", balancers.pool_of(ip)?);
        let verdict = match balancers.allocator.why_unavailable(ip, snapshot.now) {
            Some(why) => unavailable(&why, &Origin { message: origin.clone(), ..Origin::default() }, "Choose another address."),
            None => (
                AllocationState::Free,
                format!("not used by any Service; {origin}"),
                "This address is free. Request it with the annotation service-control-plane.io/load-balancer-ips.".to_owned(),
            ),
        };
        return Some((origin, verdict));
    };
    let origin = balancers.origin(holder, ip)?;
    let names = listed(holders.iter().map(|((namespace, name), _)| format!("{namespace}/{name}")));
    let mut message = format!("the load balancer address of Service {names}; {origin}");
    if let Some(finding) = holders.iter().find_map(|(key, service)| balancers.of_service(key, service).pop())
    {
        message = format!("{message}. {}", finding.message);
    }
    Some((
        origin,
        (AllocationState::Held, message, format!("To free it, delete Service {names} or change its type.")),
    ))
}

/// The verdict for an address or port that seems unused, when the input lacks the objects of `kind` that would confirm its state. See
/// [`AllocationState::is_certain`].
fn inconclusive(snapshot: &Snapshot, kind: ObjectKind) -> (AllocationState, String, String) {
    let cause = if snapshot.is_from_server { "could not list" } else { "the input has no" };
    let caveat = if kind == ObjectKind::Services {
        ""
    } else {
        "; no Service uses this address, but it may be out of range"
    };
    (AllocationState::Free, format!("{cause} {}s{caveat}", kind.name()), String::new())
}

fn has_external_ip(service: &Service, ip: IpAddr) -> bool {
    spec_of(service).external_ips.iter().flatten().any(|text| text.parse() == Ok(ip))
}

fn has_load_balancer_ip(service: &Service, ip: IpAddr) -> bool {
    ingress(service).iter().filter_map(|ingress| ingress.ip.as_deref()).any(|text| text.parse() == Ok(ip))
}

/// Returns the verdict for an address or port. For an unused address or port, the caller must still decide whether it can be allocated.
///
/// `holders` are the Services that use it. `object` is the kind that records its allocation (`IPAddress` or `NodePort`), and `value` is the
/// noun for messages (`cluster IP` or `node port`).
fn allocation_state(
    snapshot: &Snapshot,
    origin: &Origin,
    holders: &[String],
    object: &str,
    value: &str,
    advice_for: &dyn Fn(&str) -> String,
) -> (AllocationState, String, String) {
    let advice_for = |service: &str| match essential_backend(service) {
        Some(backend) => format!("Do not delete Service {service}: pods reach {backend} through it."),
        None => advice_for(service),
    };
    let recorded = origin.ledger.as_ref();
    let place = if origin.message.is_empty() { String::new() } else { format!("; {}", origin.message) };
    let stored = recorded.and_then(|summary| stored_record(snapshot, summary));
    let is_set_aside = stored.as_ref().is_some_and(|record| record.parent.is_none());
    // The audit leaves the objects that users create alone.
    let repair =
        if stored.is_some_and(|record| record.managed) { ", or let the audit repair it" } else { "" };
    match (holders, recorded) {
        ([], Some(record)) if is_set_aside => (
            AllocationState::Held,
            format!("set aside for an object that is not a Service{place}"),
            format!("If {} no longer needs it, delete {object} {}.", record.holder, record.name),
        ),
        ([], None) => (AllocationState::Free, format!("not used by any Service{place}"), String::new()),
        ([], Some(record)) if !snapshot.knows(ObjectKind::Services) => (
            AllocationState::Held,
            format!("allocated to {} according to {object} {}", record.holder, record.name),
            advice_for(&record.holder.service().unwrap_or_else(|| record.holder.to_string())),
        ),
        ([], Some(record)) => (
            AllocationState::Orphaned,
            format!("{object} {} assigns it to {}, which does not use it{place}", record.name, record.holder),
            format!("To free it, delete {object} {}{repair}.", record.name),
        ),
        ([holder], Some(record)) if record.holder.service().as_ref() == Some(holder) => {
            (AllocationState::Held, format!("a {value} of Service {holder}{place}"), advice_for(holder))
        }
        ([holder], Some(record)) => (
            AllocationState::Contested,
            format!(
                "Service {holder} uses it, but {object} {} names {} as its holder",
                record.name, record.holder
            ),
            advice_for(holder),
        ),
        ([holder], None) => (
            AllocationState::Unrecorded,
            format!("a {value} of Service {holder}, with no known {object} object{place}"),
            advice_for(holder),
        ),
        (several, _) => (
            AllocationState::Contested,
            format!("used by several Services: {}", several.join(", ")),
            format!(
                "Keep it for {} and give the other Services another {value}.",
                several
                    .iter()
                    .find(|service| essential_backend(service).is_some())
                    .map_or("one Service", String::as_str)
            ),
        ),
    }
}

/// The IPAddress or NodePort that `summary` describes, as the audit reads it.
fn stored_record(snapshot: &Snapshot, summary: &LedgerSummary) -> Option<Record> {
    match summary.name.parse() {
        Ok(ip) => snapshot.addresses.get(&ip).map(Record::of_address),
        Err(_) => snapshot.node_ports.get(&summary.name).map(Record::of_port),
    }
}

/// Explains a node port.
#[must_use]
pub fn node_port(snapshot: &Snapshot, port: u16) -> NodePortExplanation {
    let origins = Origins::new(snapshot);
    let origin = origins.of(Value::Port(port), owner(snapshot, Value::Port(port)));
    let range_unknown = origins.is_port_range_widened() && origin.span.is_none();
    let mut unknown = unknown(snapshot, "", &port.to_string());
    let why = origins.policy().why_unavailable(Value::Port(port));
    let users = snapshot.services.iter().filter(|(_, service)| claims::has(service, Value::Port(port)));
    let holders: Vec<(String, &Service)> =
        users.map(|((namespace, name), service)| (format!("{namespace}/{name}"), service)).collect();
    let (state, message, how_to_free) = port_state(snapshot, &origin, &holders, port);
    let (state, message, how_to_free) = match (state, why) {
        (AllocationState::Free, _) if !snapshot.knows(ObjectKind::Services) => {
            inconclusive(snapshot, ObjectKind::Services)
        }
        (AllocationState::Free, None | Some(Unavailable::OutOfRange)) if range_unknown => {
            let why = "the API does not publish the range".to_owned();
            unknown.push(Unknown {
                kind: PORT_RANGE,
                why,
                means: "see kube-apiserver's --service-node-port-range",
            });
            (state, message, String::new())
        }
        (AllocationState::Free, Some(why)) => {
            let (state, message, mut advice) =
                unavailable(&why, &origin, "To use it, change the node port ranges.");
            if matches!(why, Unavailable::Reserved { .. } | Unavailable::Cooling { .. }) {
                advice = format!("{advice} {LEAKED_PORT_ADVICE}");
            }
            (state, message, advice)
        }
        (AllocationState::Free, None) => {
            let advice = how_to_request(
                snapshot,
                &origin,
                "This port is free. Request it with spec.ports[].nodePort.",
            );
            (state, message, format!("{advice} {LEAKED_PORT_ADVICE}"))
        }
        _ => (state, message, how_to_free),
    };
    let ephemeral = NodePortRange::LINUX_EPHEMERAL;
    let clashes = ephemeral.contains(port).then(|| {
        format!(
            "Linux uses ports {ephemeral} for outgoing connections by default (net.ipv4.ip_local_port_range)."
        )
    });
    NodePortExplanation {
        api_version: API_VERSION,
        kind: "NodePortExplanation",
        port,
        holding: state,
        message,
        origin,
        services: holders
            .iter()
            .flat_map(|(name, service)| {
                port_uses(service, port).map(move |(_, role)| format!("{name} ({role})"))
            })
            .collect(),
        clashes: clashes.into_iter().collect(),
        frees: how_to_free,
        changes: changes(snapshot, "", &port.to_string()),
        unknown,
    }
}

/// The verdict for a node port that `holders` use. They do not compete for it if each uses other protocols.
pub(crate) fn port_state(
    snapshot: &Snapshot,
    origin: &Origin,
    holders: &[(String, &Service)],
    port: u16,
) -> (AllocationState, String, String) {
    let names: Vec<String> = holders.iter().map(|(name, _)| name.clone()).collect();
    let mut taken = BTreeSet::new();
    let has_own_protocols = |(_, service): &(String, &Service)| {
        let protocols: BTreeSet<_> = port_uses(service, port).map(|(protocol, _)| protocol).collect();
        protocols.into_iter().all(|protocol| taken.insert(protocol.to_owned()))
    };
    if holders.len() > 1 && holders.iter().all(has_own_protocols) {
        let names = listed(names);
        let message =
            format!("a node port of Services {names}, which use different protocols; {}", origin.message);
        return (
            AllocationState::Held,
            message,
            format!("To free it, change the nodePort of Services {names}."),
        );
    }
    allocation_state(snapshot, origin, &names, "NodePort", "node port", &|service| {
        let holder = holders.iter().find(|(name, _)| name == service).map(|(_, holder)| *holder);
        format!("To free it, {}, or delete the Service.", change_that_frees(service, holder, port))
    })
}

/// The verdict for an address that `holders` use as a cluster IP.
pub(crate) fn address_state(
    snapshot: &Snapshot,
    origin: &Origin,
    holders: &[String],
) -> (AllocationState, String, String) {
    allocation_state(snapshot, origin, holders, "IPAddress", "cluster IP", &|service| {
        format!("To free it, delete Service {service} or change its type to ExternalName.")
    })
}

/// The change of a Service that frees its node port. If an update only leaves the field out, the API server keeps the port, unless the
/// Service allocates no node ports.
fn change_that_frees(name: &str, service: Option<&Service>, port: u16) -> String {
    match service.map(spec_of) {
        Some(spec) if spec.health_check_node_port == Some(port.into()) => {
            format!("set the externalTrafficPolicy of Service {name} to Cluster")
        }
        Some(spec) if spec.allocate_load_balancer_node_ports == Some(false) => {
            format!("change or remove the nodePort of Service {name}")
        }
        _ => format!("change the nodePort of Service {name}"),
    }
}

/// The protocol and a description of each use of a node port by a Service.
pub(crate) fn port_uses(service: &Service, port: u16) -> impl Iterator<Item = (&str, String)> {
    let (spec, number) = (spec_of(service), Some(i32::from(port)));
    let uses = ports(spec).iter().filter(move |entry| entry.node_port == number).map(|entry| {
        let protocol = entry.protocol.as_deref().unwrap_or("TCP");
        let name = entry.name.as_deref().filter(|name| !name.is_empty()).map(|name| format!("{name}, "));
        (protocol, format!("port {}{}/{protocol}", name.unwrap_or_default(), entry.port))
    });
    uses.chain((spec.health_check_node_port == number).then(|| ("TCP", "health check".to_owned())))
}

/// Explains a ServiceCIDR, if it exists.
#[must_use]
pub fn cidr(snapshot: &Snapshot, name: &str, settings: &Settings) -> Option<CidrExplanation> {
    let object = snapshot.cidrs.iter().find(|cidr| cidr.metadata.name.as_deref() == Some(name))?;
    let ranges: Vec<Range> = snapshot.cidrs.iter().map(range).collect();
    let this_range = ranges.iter().find(|range| range.name == name)?;
    let objects = Objects {
        services: snapshot.services.values().cloned().collect(),
        cidrs: snapshot.cidrs.clone(),
        nodes: snapshot.node_objects(),
        addresses: snapshot
            .knows(ObjectKind::Addresses)
            .then(|| snapshot.addresses.values().cloned().collect()),
        ..Objects::default()
    };
    let report = ranges::report(&objects, &ReportOptions { shown: MAX_NAMED, ..ReportOptions::default() });
    let all_parts = || report.service_cidrs.iter().filter(|part| part.name == name);
    let parts = || all_parts().filter(|part| part.cidr.parse::<ServicePrefix>().is_ok());
    let faults = all_parts()
        .filter_map(|part| Some(format!("{} is not usable: {}.", part.cidr, part.fault.as_ref()?)));
    let has_usable_part = all_parts().any(|part| part.fault.is_none());
    let state = || {
        let of_usable_parts = has_usable_part.then(|| availability(snapshot, name));
        of_usable_parts.into_iter().chain(faults).collect::<Vec<_>>().join(" ")
    };
    let blockers = TruncatedList {
        count: parts().map(|part| part.blockers.count).sum(),
        first: parts()
            .flat_map(|part| part.blockers.first.iter().map(ToString::to_string))
            .take(MAX_NAMED)
            .collect(),
    };
    let usage_known = snapshot.knows(ObjectKind::Services) || snapshot.knows(ObjectKind::Addresses);
    let ready = plan::usable(&this_range.prefixes);
    #[allow(clippy::cast_precision_loss)] // seconds since 1970
    let deletion_blocker =
        plan::hold(this_range, &ranges, &snapshot.service_addresses, GRACE, settings.now as f64);
    let (message, how_to_free) = match (this_range.deleted, &deletion_blocker) {
        _ if !usage_known => {
            ("Usage is unknown: the input has no Services or IPAddresses.".to_owned(), String::new())
        }
        (None, _) if !ready.usable => (ready.message.clone(), "It can be deleted.".to_owned()),
        (None, _) if name == "kubernetes" => (
            state(),
            format!(
                "The API server maintains this default ServiceCIDR. It is needed for {}",
                counted(blockers.count, "address")
            ),
        ),
        (None, _) => (state(), deletion_advice(&blockers)),
        (Some(_), Hold::Addresses(parents)) => {
            (format!("Terminating. Addresses still in use: {}.", parents.len()), deletion_advice(&blockers))
        }
        (Some(_), Hold::GracePeriod(remaining)) => (
            format!("Terminating. The grace period ends in {} s.", remaining.as_secs()),
            "It will be removed automatically.".to_owned(),
        ),
        (Some(_), Hold::Free) => {
            ("Terminating. No address is in use.".to_owned(), "It will be removed automatically.".to_owned())
        }
    };
    let condition = object.status.iter().filter_map(|status| status.conditions.as_ref()).flatten();
    let condition = condition.into_iter().find(|condition| condition.type_ == "Ready");
    Some(CidrExplanation {
        api_version: API_VERSION,
        kind: "ServiceCIDRExplanation",
        name: name.to_owned(),
        usable: ready.usable && has_usable_part && this_range.deleted.is_none(),
        message,
        condition: condition.map(|ready| {
            let reason = if ready.reason.is_empty() { String::new() } else { format!(" ({})", ready.reason) };
            let colon = if ready.message.is_empty() { "" } else { ": " };
            format!("Ready is {}{reason}{colon}{}", ready.status, ready.message)
        }),
        deleted: object.metadata.deletion_timestamp.as_ref().map(|time| time.0.to_string()),
        parts: parts()
            .filter(|_| usage_known)
            .map(|part| CidrPart {
                cidr: part.cidr.clone(),
                lower: [part.lower.used, part.lower.size()],
                upper: [part.upper.used, part.upper.size()],
                clashes: part.clashes.clone(),
            })
            .collect(),
        blockers,
        frees: how_to_free,
        changes: changes(snapshot, "", name),
        events: events(snapshot, "", name),
        unknown: unknown(snapshot, "", name),
    })
}

/// Describes the shortages of a ready ServiceCIDR, and how to fix that.
fn availability(snapshot: &Snapshot, name: &str) -> String {
    let shortages = Origins::new(snapshot).shortages().into_iter();
    let own = shortages.filter(|(id, _)| id.kind == ObjectKind::Cidrs.name() && id.key.1 == name);
    let full: Vec<_> = own.map(|(_, finding)| finding).collect();
    let Some(first) = full.first() else { return "Ready for allocation.".to_owned() };
    let sentences = full.iter().map(|finding| finding.message.as_str()).chain(first.fix);
    sentences.collect::<Vec<_>>().join(" ")
}

fn deletion_advice(blockers: &TruncatedList<String>) -> String {
    if blockers.count == 0 {
        return "It can be deleted: no Service depends on it.".to_owned();
    }
    format!(
        "To delete it, cover its addresses ({} in use) with another ServiceCIDR, or delete their Services",
        blockers.count
    )
}

fn range(cidr: &k8s_openapi::api::networking::v1::ServiceCIDR) -> Range {
    let nets = cidr.spec.as_ref().and_then(|spec| spec.cidrs.as_deref()).unwrap_or_default();
    Range {
        name: cidr.metadata.name.clone().unwrap_or_default(),
        prefixes: nets.iter().filter_map(|net| net.parse().ok()).collect(),
        deleted: cidr.metadata.deletion_timestamp.as_ref().map(|time| time.0.as_second()),
    }
}
