//! Reads the objects of a cluster into [`Allocations`], and builds each section of the report from them.
//!
//! The *holder* of a cluster IP or node port is the object to which it is allocated.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Namespace, Service};
use k8s_openapi::api::networking::v1::{IPAddressSpec, ParentReference, ServiceCIDR};
use service_api::crds::{NodePort, Role};
use service_api::service::spec_of;

use super::output::Namespaced;
use super::{
    BandUsage, CidrReport, Holder, Objects, OutOfRangeValue, PoolReport, PortRangeReport, RangePreview,
    Report, ReportOptions, TruncatedList, overlap,
};
use crate::families::ClusterFamilies;
use crate::ip::RangeState;
use crate::plan::Allocations;
use crate::pools::{Availability, Kind, Policy, Pools, ReservedPort, Seconds, Violation};
use crate::port::{NodePortRange, PortLedger, PortSharing};
use crate::prefix::{Family, ServicePrefix};
use crate::service_key::ServiceKey;
use crate::spec;

/// The ranges of a cluster, and its allocated cluster IPs and node ports.
#[derive(Debug)]
pub struct Inventory<'a> {
    pub(super) objects: &'a Objects,
    pub(super) options: &'a ReportOptions,
    pub(super) allocations: Allocations,
    /// The holder of each allocated address.
    pub(super) address_holders: BTreeMap<IpAddr, Holder>,
    cidrs: Vec<Cidr<'a>>,
    /// For each CIDR, the names of the ServiceCIDRs that have it and are not being deleted.
    staying: BTreeMap<ServicePrefix, Vec<&'a str>>,
}

/// One valid CIDR of a ServiceCIDR.
#[derive(Debug)]
struct Cidr<'a> {
    /// The name of the ServiceCIDR.
    name: &'a str,
    prefix: ServicePrefix,
    state: RangeState,
}

impl<'a> Inventory<'a> {
    /// Reads the objects. A port counts as allocated if a Service has it, or if one of `node_ports` names it.
    pub fn new(objects: &'a Objects, node_ports: &[NodePort], options: &'a ReportOptions) -> Self {
        let ports =
            PortLedger::effective(options.node_ports, &objects.port_ranges, PortSharing::WithinService);
        let mut allocations = Allocations::new(ClusterFamilies::dual(Family::V4), ports);
        // An invalid CIDR is skipped here, and reported in the notes.
        allocations.addresses.set_service_cidrs(&objects.cidrs);
        let (mut cidrs, mut staying) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for object in &objects.cidrs {
            let ((name, texts), state) = (name_and_cidrs(object), RangeState::of(object));
            for prefix in texts.iter().filter_map(|text| text.parse().ok()) {
                cidrs.push(Cidr { name, prefix, state });
                staying.entry(prefix).or_default().extend((state != RangeState::Deleting).then_some(name));
            }
        }
        let address_holders = address_holders(objects);
        for address in address_holders.keys() {
            allocations.addresses.insert(*address);
        }
        allocations.ports.insert_objects(node_ports);
        for service in &objects.services {
            allocations.follow_ports(None, Some(service));
        }
        Self { objects, options, allocations, address_holders, cidrs, staying }
    }

    /// The ranges and their allocated values.
    pub fn allocations(&self) -> &Allocations {
        &self.allocations
    }

    /// Lists each value that breaks the rules of a pool, a reservation or an excluded range at `now`, together with its Service. A value
    /// outside the Service's pool is listed even if the pool allows that fallback.
    pub fn violations(&self, namespaces: &[Namespace], now: Seconds) -> Vec<(ServiceKey, Violation)> {
        let Self { objects, options, allocations, .. } = self;
        let policy = Policy { pools: &Pools::new(&objects.pools), ledger: allocations, now };
        let no_labels = BTreeMap::new();
        let labels: BTreeMap<_, _> = namespaces
            .iter()
            .map(|namespace| {
                (&namespace.metadata.name, namespace.metadata.labels.as_ref().unwrap_or(&no_labels))
            })
            .collect();
        objects
            .services
            .iter()
            .filter(|service| options.namespace.is_none() || options.namespace == service.metadata.namespace)
            .flat_map(|service| {
                let violations = policy.violations(service, labels.get(&service.metadata.namespace).copied());
                violations.into_iter().map(|violation| (spec::key(service), violation))
            })
            .collect()
    }

    /// The availability of the values of each ServicePool at `now`, keyed by the pool's name. A recently released value may still be kept
    /// for its last Service. Such values are read from the pool's status.
    pub fn availability(&self, now: Seconds) -> BTreeMap<String, BTreeMap<Kind, Availability>> {
        let pools = Pools::restored(&self.objects.pools, &self.allocations);
        pools
            .names()
            .map(|(_, name)| (name.to_owned(), pools.availability(name, &self.allocations, now)))
            .collect()
    }

    /// The reserved node ports that are tied to a port at `now`.
    pub fn reserved_ports(&self, now: Seconds) -> TruncatedList<ReservedPort> {
        self.truncated_list(Pools::new(&self.objects.pools).reserved_ports(now))
    }

    /// Builds the report around these previews.
    pub(super) fn report_with(&self, previews: Vec<RangePreview>) -> Report {
        let port_ranges =
            self.allocations.ports.named_ranges().chain(self.allocations.ports.deleting_ranges());
        Report {
            service_cidrs: self.cidrs.iter().map(|cidr| self.cidr_report(cidr)).collect(),
            node_port_ranges: port_ranges
                .map(|(name, ports, role)| self.port_range_report(name, ports, role))
                .collect(),
            pools: self.pool_reports(),
            outside: self
                .truncated_list(self.objects.services.iter().flat_map(|service| self.out_of_range(service))),
            previews,
            notes: self.notes(),
        }
    }

    /// Restricts `items` to the requested namespace, and truncates them to the requested length.
    pub(super) fn truncated_list<T: Namespaced>(
        &self,
        items: impl IntoIterator<Item = T>,
    ) -> TruncatedList<T> {
        let namespace = self.options.namespace.as_deref();
        let mut items = items.into_iter().filter(|item| namespace.is_none() || item.namespace() == namespace);
        let first: Vec<T> = items.by_ref().take(self.options.shown).collect();
        TruncatedList { count: first.len() + items.count(), first }
    }

    fn cidr_report(&self, cidr: &Cidr<'_>) -> CidrReport {
        let [lower, upper] =
            self.allocations.addresses.fill(cidr.prefix).unwrap_or_default().map(BandUsage::of);
        let state = match cidr.state {
            RangeState::Ready => "Ready",
            RangeState::NotReady => "NotReady",
            RangeState::Deleting => "Deleting",
        };
        CidrReport {
            name: cidr.name.to_owned(),
            cidr: cidr.prefix.to_string(),
            state: state.to_owned(),
            lower,
            upper,
            blockers: self.cidr_blockers(cidr),
            clashes: overlap::of_cidr(cidr.prefix.net(), self.objects),
        }
    }

    /// The objects that block the removal of this ServiceCIDR, because no other ServiceCIDR covers their address. Other ServiceCIDRs are
    /// ignored if they are being deleted.
    fn cidr_blockers(&self, cidr: &Cidr<'_>) -> TruncatedList<Holder> {
        let in_another_range = |address: IpAddr| {
            self.allocations.addresses.covering(address).any(|(prefix, _)| {
                let mut names = self.staying.get(&prefix).into_iter().flatten();
                prefix.offset(address).is_some() && names.any(|name| *name != cidr.name)
            })
        };
        let usable = cidr.prefix.first().zip(cidr.prefix.last());
        let held = usable.into_iter().flat_map(|(first, last)| self.address_holders.range(first..=last));
        let blockers = held.filter(|(address, _)| !in_another_range(**address));
        self.truncated_list(blockers.map(|(_, holder)| holder.clone()))
    }

    fn port_range_report(&self, name: &str, ports: NodePortRange, role: Role) -> PortRangeReport {
        let [lower, upper] = self.allocations.ports.fill(name).unwrap_or_default().map(BandUsage::of);
        PortRangeReport {
            name: name.to_owned(),
            ports: ports.to_string(),
            role,
            lower,
            upper,
            // No Service depends on an excluded range.
            blockers: if role == Role::Excluded {
                self.truncated_list([])
            } else {
                self.port_range_blockers(name, ports)
            },
            // An `Excluded` range may overlap the ephemeral ports: that is how an administrator keeps node ports away from them.
            clashes: if role == Role::Excluded {
                Vec::new()
            } else {
                overlap::of_ports(ports, self.options.ephemeral)
            },
        }
    }

    /// The names of the NodePortRanges that are being deleted.
    pub fn deleting_port_ranges(&self) -> impl Iterator<Item = &str> {
        self.allocations.ports.deleting_ranges().map(|(name, ..)| name)
    }

    /// The objects that block the removal of the range `name`, because no other range covers their node port. Other ranges are ignored if
    /// they are being deleted.
    fn port_range_blockers(&self, name: &str, ports: NodePortRange) -> TruncatedList<Holder> {
        let ledger = &self.allocations.ports;
        let in_another_range = |port: u16| {
            ledger
                .named_ranges()
                .any(|(other, range, role)| other != name && role != Role::Excluded && range.contains(port))
        };
        let blocking = ledger.held().filter(|(port, _)| ports.contains(*port) && !in_another_range(*port));
        self.truncated_list(blocking.flat_map(|(port, holders)| {
            holders.iter().map(move |holder| Holder::of_port(&holder.owner, port))
        }))
    }

    fn pool_reports(&self) -> Vec<PoolReport> {
        let pools = Pools::new(&self.objects.pools);
        let mut reports = Vec::new();
        for usage in pools.usage(&self.allocations) {
            let kinds =
                usage.kinds.iter().map(|(kind, bands)| (kind.name().to_owned(), bands.map(BandUsage::of)));
            let out_of_range = pools.outside_of(&usage.pool, &self.allocations);
            let faults = pools.faults().iter().filter(|fault| fault.pool == usage.pool).chain(&out_of_range);
            reports.push(PoolReport {
                kinds: kinds.collect(),
                faults: faults.map(|fault| fault.text.clone()).chain(pools.ties(&usage.pool)).collect(),
                name: usage.pool,
            });
        }
        reports
    }

    /// Lists each cluster IP and node port of `service` that lies outside all ranges.
    fn out_of_range(&self, service: &Service) -> Vec<OutOfRangeValue> {
        let Allocations { addresses, ports, .. } = &self.allocations;
        let mut values = Vec::new();
        // Without any ServiceCIDR, the address ranges are unknown.
        if !self.objects.cidrs.is_empty() {
            for address in spec::held_addresses(spec_of(service)) {
                if !addresses.is_in_range(address) {
                    values.push(OutOfRangeValue::address(&spec::key(service), address));
                }
            }
        }
        for port in spec::held_ports(spec_of(service)).into_keys() {
            // A port in an `Excluded` range is left out here, because `Self::violations` reports it.
            if ports.segments().mode(port.into()).is_none() && ports.excluded_by(port).is_none() {
                values.push(OutOfRangeValue::port(&spec::key(service), port));
            }
        }
        values
    }

    /// The assumptions of the report, and what it could not check.
    fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if let Some(namespace) = &self.options.namespace {
            notes.push(format!("only namespace {namespace} is listed; usage counts all namespaces"));
        }
        for (name, texts) in self.objects.cidrs.iter().map(name_and_cidrs) {
            if texts.iter().any(|text| text.parse::<ServicePrefix>().is_err()) {
                notes.push(format!("ServiceCIDR {name}: invalid CIDR in {}", texts.join(", ")));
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
        if let Some(range) = self.allocations.ports.limit() {
            notes.push(format!("assuming that the API server's node port range is {range}"));
        }
        if self.objects.nodes.is_empty() {
            notes.push("no Nodes found: overlaps with node and pod networks are not checked".to_owned());
        }
        notes
    }
}

fn name_and_cidrs(object: &ServiceCIDR) -> (&str, &[String]) {
    let name = object.metadata.name.as_deref().unwrap_or_default();
    (name, object.spec.as_ref().and_then(|spec| spec.cidrs.as_deref()).unwrap_or_default())
}

/// The holder of each allocated address: the parent of its IPAddress or, if there is no IPAddress, the first Service that has the address.
fn address_holders(objects: &Objects) -> BTreeMap<IpAddr, Holder> {
    let mut holders = BTreeMap::new();
    for object in objects.addresses.iter().flatten() {
        let name = object.metadata.name.as_deref().unwrap_or_default();
        // Before Kubernetes 1.36, the spec is optional.
        let spec: Option<&IPAddressSpec> = (&object.spec).into();
        if let (Ok(address), Some(spec)) = (name.parse(), spec) {
            holders.insert(address, parent_holder(&spec.parent_ref, address));
        }
    }
    for service in &objects.services {
        for address in spec::held_addresses(spec_of(service)) {
            holders
                .entry(address)
                .or_insert_with(|| Holder::service(&spec::key(service), address.to_string()));
        }
    }
    holders
}

fn parent_holder(parent: &ParentReference, address: IpAddr) -> Holder {
    let join = |prefix: Option<&str>, name: &str| {
        let parts: Vec<&str> = prefix.into_iter().chain([name]).filter(|part| !part.is_empty()).collect();
        parts.join("/")
    };
    Holder {
        kind: join(parent.group.as_deref(), &parent.resource),
        name: join(parent.namespace.as_deref(), &parent.name),
        value: address.to_string(),
    }
}
