//! Reads the endpoints of one Service back from the kernel. Works with every `--rule-layout`, and with kube-proxy's own table.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

use service_api::address::Family;
use service_netlink::expressions::RawVerdict;

use super::{
    model::{Container, Key},
    netlink::Netlink,
    run::{Kernel as _, RunError},
    shared::Route,
    wire::Snapshot,
};
use crate::{
    endpoint::{EndpointAddress, ServiceKey},
    names::Name,
};

/// An address and port of a Service, or one of its node ports, as the kernel has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frontend {
    /// The family of the table.
    pub family: Family,
    /// [`Key::AddressAndPort`], or [`Key::Port`] for a node port.
    pub key: Key,
    /// The endpoints to which connections go. If there are none, connections are rejected or dropped.
    pub endpoints: BTreeSet<EndpointAddress>,
    /// The endpoints for external clients, under `externalTrafficPolicy: Local`.
    pub external: Option<BTreeSet<EndpointAddress>>,
}

/// The frontends of `service` in the calling thread's network namespace. Empty if the kernel has no rules for the Service.
///
/// `proxy_name` is the value of `--service-proxy-name`.
pub fn service_endpoints(
    proxy_name: Option<&str>,
    service: &ServiceKey,
    families: &[Family],
) -> Result<Vec<Frontend>, RunError> {
    let mut kernel = Netlink::open()?.for_proxy(proxy_name);
    let mut frontends = Vec::new();
    let infix = format!("-{service}/");
    // Chains are named `KIND-HASH-namespace/name/...`.
    let is_service_chain = |name: &str| {
        name.match_indices('-').nth(1).is_some_and(|(index, _)| name[index..].starts_with(&infix))
    };
    for &family in families {
        let mut snapshot = kernel.read(family)?;
        let chains = snapshot.chains.iter().filter(|(name, _)| is_service_chain(name));
        let sets: Vec<Name> =
            chains.flat_map(|(_, chain)| &chain.rules).flat_map(|rule| rule.anonymous_sets.clone()).collect();
        for set in sets {
            kernel.read_set(family, &set, &mut snapshot)?;
        }
        frontends.extend(find_frontends(&snapshot, family, service, is_service_chain).into_values());
    }
    Ok(frontends)
}

fn find_frontends(
    snapshot: &Snapshot,
    family: Family,
    service: &ServiceKey,
    is_service_chain: impl Fn(&str) -> bool,
) -> BTreeMap<Key, Frontend> {
    let empty = |key| Frontend { family, key, endpoints: BTreeSet::new(), external: None };
    let mut found = BTreeMap::new();
    let entries = snapshot.uses_shared_maps().then_some(&snapshot.entries).into_iter().flatten();
    let routes = entries.filter_map(|(key, entries)| Route::from_entries(*key, entries));
    for route in routes.filter(|route| route.service == *service) {
        let external = (!route.local.is_empty()).then(|| route.local.into_iter().collect());
        let endpoints = route.endpoints.into_iter().collect();
        found.insert(route.frontend, Frontend { endpoints, external, ..empty(route.frontend) });
    }
    // A Service's own chains take precedence over the shared maps.
    for ((container, key), element) in &snapshot.elements {
        if matches!(container, Container::ServiceIps | Container::ServiceNodePorts)
            && let Some(RawVerdict::Goto(chain)) = &element.map_verdict
            && is_service_chain(chain)
        {
            let mut frontend = empty(*key);
            collect_endpoints(snapshot, chain, false, &mut frontend, &mut BTreeSet::new());
            // In mode `ipvs`, all clients use the chain of the local endpoints.
            if frontend.endpoints.is_empty() {
                frontend.endpoints = frontend.external.take().unwrap_or_default();
            }
            found.insert(*key, frontend);
        }
    }
    for ((container, key), element) in &snapshot.elements {
        if matches!(container, Container::NoEndpointServices | Container::NoEndpointNodePorts)
            && element.comment.as_deref().and_then(|text| text.split(':').next()) == Some(service.as_str())
        {
            found
                .entry(*key)
                .and_modify(|frontend| frontend.external = Some(BTreeSet::new()))
                .or_insert_with(|| empty(*key));
        }
    }
    found
}

/// Adds the endpoints that `chain` leads to.
fn collect_endpoints(
    snapshot: &Snapshot,
    chain: &Name,
    external: bool,
    frontend: &mut Frontend,
    seen: &mut BTreeSet<(Name, bool)>,
) {
    if !seen.insert((chain.clone(), external)) {
        return;
    }
    for rule in snapshot.chains.get(chain).into_iter().flat_map(|chain| &chain.rules) {
        let list = if external { frontend.external.get_or_insert_default() } else { &mut frontend.endpoints };
        list.extend(rule.endpoints(snapshot));
        for next in rule.targets(snapshot) {
            collect_endpoints(snapshot, next, external || next.starts_with("local-"), frontend, seen);
        }
    }
}

/// Formats frontends as a table with a header.
pub fn table(frontends: &[Frontend]) -> String {
    let mut rows = vec![("FRONTEND".to_owned(), "CLIENTS", "ENDPOINTS".to_owned())];
    let list = |endpoints: &BTreeSet<EndpointAddress>| {
        let endpoints: Vec<String> = endpoints.iter().map(EndpointAddress::to_string).collect();
        if endpoints.is_empty() { "<none>".to_owned() } else { endpoints.join(",") }
    };
    for frontend in frontends {
        let name = match frontend.key {
            Key::AddressAndPort(ip, protocol, port) => format!("{}/{protocol}", EndpointAddress { ip, port }),
            Key::Port(protocol, port) => format!("<{}-node>:{port}/{protocol}", frontend.family),
            Key::Address(_) | Key::Connection(..) => continue,
        };
        let clients = if frontend.external.is_some() { "internal" } else { "all" };
        rows.push((name.clone(), clients, list(&frontend.endpoints)));
        rows.extend(frontend.external.as_ref().map(|external| (name, "external", list(external))));
    }
    let width = rows.iter().map(|(name, ..)| name.len()).max().unwrap_or(0);
    rows.into_iter().fold(String::new(), |mut text, (name, clients, endpoints)| {
        let _ = writeln!(text, "{name:width$}   {clients:8}   {endpoints}");
        text
    })
}
