//! A report on the ranges of a cluster, for an administrator who wants to change them.
//!
//! It has the usage of each range, the Services that block its removal or lie outside all ranges, overlaps with other networks,
//! and the effect of a different range. It works on plain objects, from a server or from a file.

mod clash;
mod outlook;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::networking::v1::{IPAddress, IPAddressSpec, ServiceCIDR};
use service_api::crds;
use service_api::service::spec_of;

use crate::families::ClusterFamilies;
use crate::ip::RangeState;
use crate::plan::Allocations;
use crate::pools::{Availability, Kind, Policy, Pools, Seconds, Violation};
use crate::port::{NodePortRange, PortLedger, PortSharing};
use crate::prefix::{Family, ServicePrefix};
use crate::service_key::ServiceKey;
use crate::spec;

use report::Held;
pub use report::{
    Band, CidrReport, Holder, Many, Outlook, PoolReport, PortRangeReport, Report, Shown, Stray,
};

/// How many items of a long list are shown by default.
pub const SHOWN: usize = 5;

/// The objects that a report is made of.
#[derive(Debug, Clone, Default)]
pub struct Objects {
    /// All Services.
    pub services: Vec<Service>,
    /// All ServiceCIDRs.
    pub cidrs: Vec<ServiceCIDR>,
    /// All IPAddresses, or `None` if they are not known, as on a server without that kind. The Services' addresses are then used
    /// instead.
    pub addresses: Option<Vec<IPAddress>>,
    /// All nodes.
    pub nodes: Vec<Node>,
    /// All NodePortRanges.
    pub port_ranges: Vec<crds::NodePortRange>,
    /// All ServicePools.
    pub pools: Vec<crds::ServicePool>,
}

/// The options of a report.
#[derive(Debug, Clone)]
pub struct Questions {
    /// The API server's `--service-node-port-range`; see [`PortLedger::effective`].
    pub node_ports: NodePortRange,
    /// The range from which nodes take the source ports of their own connections.
    pub ephemeral: NodePortRange,
    /// Service CIDRs whose effect is reported.
    pub if_cidrs: Vec<IpNet>,
    /// A node port range whose effect is reported.
    pub if_node_ports: Option<NodePortRange>,
    /// How many items of a long list are shown.
    pub shown: usize,
    /// Restricts the lists to this namespace. The usage of ranges still counts all namespaces.
    pub namespace: Option<String>,
}

impl Default for Questions {
    fn default() -> Self {
        Self {
            node_ports: NodePortRange::default(),
            ephemeral: clash::LINUX_EPHEMERAL,
            if_cidrs: Vec::new(),
            if_node_ports: None,
            shown: SHOWN,
            namespace: None,
        }
    }
}

/// What is known of a cluster, read once.
struct Survey<'a> {
    objects: &'a Objects,
    questions: &'a Questions,
    /// Each ServiceCIDR that can be read, with its state.
    ranges: Vec<(&'a str, ServicePrefix, RangeState)>,
    /// Every address that is taken, and by whom.
    holders: BTreeMap<IpAddr, Holder>,
    ledger: Allocations,
}

/// Builds the report for a cluster.
pub fn survey(objects: &Objects, questions: &Questions) -> Report {
    Survey::of(objects, questions).report()
}

/// The values of Services that violate a pool, a reservation or an excluded range at `now`, and the fallbacks.
pub fn violations(
    objects: &Objects,
    questions: &Questions,
    namespaces: &[Namespace],
    now: Seconds,
) -> Vec<(ServiceKey, Violation)> {
    let policy =
        Policy { pools: &Pools::new(&objects.pools), ledger: &Survey::of(objects, questions).ledger, now };
    let none = BTreeMap::new();
    let labels: BTreeMap<_, _> = namespaces
        .iter()
        .map(|namespace| (&namespace.metadata.name, namespace.metadata.labels.as_ref().unwrap_or(&none)))
        .collect();
    let listed = objects
        .services
        .iter()
        .filter(|service| questions.namespace.is_none() || questions.namespace == service.metadata.namespace);
    listed
        .flat_map(|service| {
            let found = policy.violations(service, labels.get(&service.metadata.namespace).copied());
            found.into_iter().map(|violation| (spec::key(service), violation))
        })
        .collect()
}

/// The availability of the values of each ServicePool at `now`, by its name. Cool-downs are read from the pool's status.
pub fn availability(
    objects: &Objects,
    questions: &Questions,
    now: Seconds,
) -> BTreeMap<String, BTreeMap<Kind, Availability>> {
    let ledger = Survey::of(objects, questions).ledger;
    let mut pools = Pools::new(&objects.pools);
    for object in &objects.pools {
        pools.restore(object, &ledger);
    }
    pools.names().map(|(_, name)| (name.to_owned(), pools.availability(name, &ledger, now))).collect()
}

impl<'a> Survey<'a> {
    fn of(objects: &'a Objects, questions: &'a Questions) -> Self {
        let ports =
            PortLedger::effective(questions.node_ports, &objects.port_ranges, PortSharing::WithinService);
        let mut ledger = Allocations::new(ClusterFamilies::dual(Family::V4), ports);
        let mut ranges = Vec::new();
        for cidr in &objects.cidrs {
            // What can not be read is shown as it stands, without counts.
            let _ = ledger.addresses.set_service_cidr(cidr);
            let name = cidr.metadata.name.as_deref().unwrap_or_default();
            let nets = cidr.spec.as_ref().and_then(|s| s.cidrs.as_deref()).unwrap_or_default();
            for net in nets.iter().filter_map(|text| text.parse().ok()) {
                ranges.extend(ServicePrefix::new(net).map(|prefix| (name, prefix, RangeState::of(cidr))));
            }
        }
        let holders = holders(objects);
        for address in holders.keys() {
            ledger.addresses.insert(*address);
        }
        for service in &objects.services {
            ledger.follow_ports(None, Some(service));
        }
        Self { objects, questions, ranges, holders, ledger }
    }

    fn report(&self) -> Report {
        Report {
            service_cidrs: self.ranges.iter().map(|range| self.cidr(range)).collect(),
            node_port_ranges: self.port_ranges(),
            pools: self.pools(),
            outside: self.outside(),
            outlook: outlook::outlook(self),
            notes: self.notes(),
        }
    }

    fn many<T: Held>(&self, all: impl IntoIterator<Item = T>) -> Many<T> {
        let asked = self.questions.namespace.as_deref();
        let is_asked = |held: &T| asked.is_none() || held.namespace() == asked;
        let mut all = all.into_iter().filter(is_asked);
        let first: Vec<T> = all.by_ref().take(self.questions.shown).collect();
        Many { count: first.len() + all.count(), first }
    }

    fn cidr(&self, (name, prefix, state): &(&str, ServicePrefix, RangeState)) -> CidrReport {
        let [lower, upper] = self.ledger.addresses.fill(*prefix).unwrap_or_default();
        CidrReport {
            name: (*name).to_owned(),
            cidr: prefix.net().to_string(),
            state: match state {
                RangeState::Ready => "Ready",
                RangeState::NotReady => "NotReady",
                RangeState::Deleting => "Deleting",
            }
            .to_owned(),
            lower: Band::of(lower),
            upper: Band::of(upper),
            blockers: self.many(self.blockers(name, *prefix)),
            clashes: clash::of_network(prefix.net(), self.objects),
        }
    }

    /// Who would be without a range if the ServiceCIDR of this name were gone.
    fn blockers(&self, name: &str, prefix: ServicePrefix) -> impl Iterator<Item = Holder> {
        let others = self
            .ranges
            .iter()
            .filter(move |(other, _, state)| *other != name && *state != RangeState::Deleting);
        let elsewhere = move |address: IpAddr| others.clone().any(|(_, p, _)| p.offset(address).is_some());
        let own = self.holders.iter().filter(move |(address, _)| prefix.offset(**address).is_some());
        own.filter(move |(address, _)| !elsewhere(**address)).map(|(_, holder)| holder.clone())
    }

    fn port_ranges(&self) -> Vec<PortRangeReport> {
        let named: Vec<_> = self.ledger.ports.named_ranges().collect();
        named
            .iter()
            .map(|(name, ports, role)| {
                let [lower, upper] = self.ledger.ports.fill(name).unwrap_or_default();
                let elsewhere = |port: u16| {
                    named.iter().any(|(other, range, role)| {
                        other != name && *role != crds::Role::Excluded && range.contains(port)
                    })
                };
                let own = self.ledger.ports.held().filter(|(port, _)| ports.contains(*port));
                let own = own.filter(|(port, _)| *role != crds::Role::Excluded && !elsewhere(*port));
                PortRangeReport {
                    name: (*name).to_owned(),
                    ports: ports.to_string(),
                    role: *role,
                    lower: Band::of(lower),
                    upper: Band::of(upper),
                    blockers: self.many(own.flat_map(|(port, holders)| {
                        holders.iter().map(move |h| Holder::service(&h.owner, port.to_string()))
                    })),
                    clashes: clash::of_ports(*ports, self.questions.ephemeral),
                }
            })
            .collect()
    }

    fn pools(&self) -> Vec<PoolReport> {
        let mut pools = Pools::new(&self.objects.pools);
        pools.adopt(&Pools::default(), &self.ledger);
        let outside = pools.outside(&self.ledger);
        let faults = |name: &str| {
            let all = pools.faults().iter().chain(&outside);
            all.filter(|fault| fault.pool == name).map(|fault| fault.text.clone()).collect()
        };
        pools
            .usage(&self.ledger)
            .map(|usage| PoolReport {
                kinds: usage
                    .kinds
                    .iter()
                    .map(|(kind, [lower, upper])| {
                        (kind.name().to_owned(), [Band::of(*lower), Band::of(*upper)])
                    })
                    .collect(),
                faults: faults(&usage.pool),
                name: usage.pool,
            })
            .collect()
    }

    /// Services whose address or port no range has.
    fn outside(&self) -> Many<Stray> {
        let strays = self.objects.services.iter().flat_map(|service| {
            let held =
                spec::held_addresses(spec_of(service)).into_iter().filter(|_| !self.objects.cidrs.is_empty());
            let addresses = held.filter(|a| !self.ledger.addresses.is_in_range(*a)).map(|a| a.to_string());
            let ports = spec::held_ports(spec_of(service)).into_keys();
            let ports = ports
                .filter(|p| self.ledger.ports.check_range(i32::from(*p)).is_err())
                // An excluded port is reported as a violation.
                .filter(|p| self.ledger.ports.excluded_by(*p).is_none())
                .map(|p| format!("node port {p}"));
            let key = spec::key(service);
            addresses.chain(ports).map(move |value| Stray { service: key.to_string(), value })
        });
        self.many(strays.collect::<Vec<_>>())
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if let Some(namespace) = &self.questions.namespace {
            notes.push(format!("only namespace {namespace} is listed; usage counts all namespaces"));
        }
        for cidr in &self.objects.cidrs {
            let name = cidr.metadata.name.as_deref().unwrap_or_default();
            let nets = cidr.spec.as_ref().and_then(|s| s.cidrs.as_deref()).unwrap_or_default();
            let known = self.ranges.iter().filter(|(n, _, _)| *n == name).count();
            if known < nets.len() {
                notes.push(format!("ServiceCIDR {name}: invalid CIDR in {}", nets.join(", ")));
            }
        }
        if self.objects.cidrs.is_empty() {
            notes.push(
                "no ServiceCIDRs found (they need Kubernetes 1.33): cluster IPs are not checked".to_owned(),
            );
        }
        if self.objects.addresses.is_none() {
            notes.push("no IPAddresses found: usage is counted from Services".to_owned());
        }
        if let Some(range) = self.ledger.ports.limit() {
            notes.push(format!("assuming that the API server's node port range is {range}"));
        }
        if self.objects.nodes.is_empty() {
            notes.push("no Nodes found: overlaps with node and pod networks are not checked".to_owned());
        }
        notes
    }
}

/// Every address that is taken: those of IPAddresses, and those that Services have without one.
fn holders(objects: &Objects) -> BTreeMap<IpAddr, Holder> {
    let mut all = BTreeMap::new();
    for address in objects.addresses.iter().flatten() {
        let name = address.metadata.name.as_deref().unwrap_or_default();
        let Ok(ip) = name.parse::<IpAddr>() else { continue };
        // Before Kubernetes 1.36, the spec is optional.
        let spec: Option<&IPAddressSpec> = (&address.spec).into();
        let Some(IPAddressSpec { parent_ref: parent }) = spec else { continue };
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        let kind = [text(&parent.group), parent.resource.clone()];
        let key = [text(&parent.namespace), parent.name.clone()];
        let join = |parts: &[String], by| {
            parts.iter().filter(|p| !p.is_empty()).cloned().collect::<Vec<_>>().join(by)
        };
        all.insert(ip, Holder { kind: join(&kind, "/"), name: join(&key, "/"), value: ip.to_string() });
    }
    for service in &objects.services {
        for ip in spec::held_addresses(spec_of(service)) {
            all.entry(ip).or_insert_with(|| Holder::service(&spec::key(service), ip.to_string()));
        }
    }
    all
}

impl Holder {
    fn service(key: &ServiceKey, value: String) -> Self {
        Self { kind: "services".to_owned(), name: key.to_string(), value }
    }
}

/// The networks of a node that Services must not be in.
fn pod_networks(objects: &Objects) -> BTreeSet<IpNet> {
    let specs = objects.nodes.iter().filter_map(|node| node.spec.as_ref());
    let texts = specs.flat_map(|spec| spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr));
    texts.filter_map(|text| text.parse().ok()).collect()
}

#[cfg(test)]
mod tests;
