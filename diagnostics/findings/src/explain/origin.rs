//! Where an address or a node port comes from: its range, band and pool, and the object that records its allocation.
//!
//! A range has two bands: the upper band is used for automatic allocation, and the lower band is kept for explicit requests until the upper
//! band is full.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use service_allocators::load_balancer::ingress;
use service_allocators::pools::{Band, Origin as Placement, Policy, Pools, Scope, Value};
use service_allocators::{AllocationTracker, Allocations, NodePortRange, ServicePrefix};
use service_api::crds::{Role, nodeport};
use service_api::service::{cluster_ips, ports, spec_of};
use service_client::objects::ObjectKind;

use super::claims;
use super::report::{AddressSummary, LedgerSummary, Origin, Parent, PortSummary};
use super::snapshot::Snapshot;
use crate::server_range::{ServerRange, Source};

/// The ranges, pools and allocated values of a cluster, read once.
pub(crate) struct Origins<'a> {
    pub(super) snapshot: &'a Snapshot,
    pub(crate) pools: Pools,
    pub(crate) ledger: Allocations,
    /// The name of the first ServiceCIDR that has each CIDR.
    cidr_names: BTreeMap<ServicePrefix, &'a str>,
    pub(super) server_range: ServerRange,
}

/// Where an address or a node port lies among the ranges.
enum Location {
    /// The band and range, and the title of that range, such as `ServiceCIDR kubernetes`.
    InRange(Placement, String),
    /// The value is in no usable range, or the ranges are unknown. The text gives the details.
    Outside(String),
}

impl<'a> Origins<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot) -> Self {
        let cidrs = snapshot.cidrs.iter().rev().flat_map(|cidr| {
            let name = cidr.metadata.name.as_deref().unwrap_or_default();
            let nets = cidr.spec.as_ref().and_then(|spec| spec.cidrs.as_deref()).unwrap_or_default();
            nets.iter().filter_map(move |net| Some((net.parse().ok()?, name)))
        });
        let server_range = snapshot.server_range();
        let AllocationTracker { pools, ledger, .. } = snapshot.tracker(&server_range);
        Self { snapshot, cidr_names: cidrs.collect(), pools, ledger, server_range }
    }

    pub(crate) fn policy(&self) -> Policy<'_> {
        Policy { pools: &self.pools, ledger: &self.ledger, now: self.snapshot.now }
    }

    /// Whether the ranges are known well enough to report a value that is outside all of them.
    pub(super) fn knows_ranges(&self) -> bool {
        self.snapshot.knows_all_cidrs() && (self.snapshot.is_from_server || !self.server_range.is_guess())
    }

    /// The ServiceCIDR that contains an address. If several contain it, the CIDR that `placement` names is preferred, and then the smallest
    /// CIDR.
    fn service_cidr(&self, ip: IpAddr, placement: Option<&Placement>) -> Option<(&'a str, ServicePrefix)> {
        let matches_placement =
            |prefix: ServicePrefix| placement.is_some_and(|placement| placement.scope == Scope::Cidr(prefix));
        (self.ledger.addresses.covering(ip))
            .filter_map(|(prefix, _)| Some((*self.cidr_names.get(&prefix)?, prefix)))
            .min_by_key(|(_, prefix)| (!matches_placement(*prefix), prefix.size()))
    }

    /// Where a value comes from, and the object that records it. `owner` is the Service that has the value.
    pub(crate) fn of(&self, value: Value, owner: Option<&Service>) -> Origin {
        let ledger = match value {
            Value::Address(ip) => self.address_record(ip),
            Value::Port(port) => self.port_record(port, owner),
        };
        let place = self.place(value, owner);
        Origin { message: place.message + &self.describe_record(ledger.as_ref(), value), ledger, ..place }
    }

    /// Like [`Self::of`], without the record.
    pub(crate) fn place(&self, value: Value, owner: Option<&Service>) -> Origin {
        match value {
            Value::Address(ip) => self.place_address(ip, owner),
            Value::Port(port) => self.place_port(port, owner),
        }
    }

    fn place_address(&self, ip: IpAddr, owner: Option<&Service>) -> Origin {
        let placement = Placement::in_ranges(&self.ledger, Value::Address(ip));
        let cidr = self.service_cidr(ip, placement.as_ref());
        let location = match (cidr, placement) {
            (Some((name, prefix)), _)
                if let Some(why) = self.ledger.families.why_unusable(prefix.family()) =>
            {
                Location::Outside(format!("in ServiceCIDR {name} ({prefix}), but {why}"))
            }
            (Some((name, _)), Some(placement)) => Location::InRange(placement, format!("ServiceCIDR {name}")),
            (Some((name, prefix)), None) => Location::Outside(format!(
                "the first or last address of ServiceCIDR {name} ({prefix}), which is never allocated"
            )),
            (None, _) if !self.snapshot.knows(ObjectKind::Cidrs) => {
                Location::Outside("range unknown".to_owned())
            }
            (None, _) => Location::Outside("not in any ServiceCIDR".to_owned()),
        };
        let (range, span) = cidr.map(|(name, prefix)| (name.to_owned(), prefix.to_string())).unzip();
        Origin { range, span, ..self.describe(Value::Address(ip), owner, &location) }
    }

    /// The range that contains a port, with the range's role. An Excluded range takes precedence, followed by the range that `placement`
    /// names. The API server's own range, which has no name, comes last.
    pub(crate) fn port_range(
        &self,
        port: u16,
        placement: Option<&Placement>,
    ) -> Option<(&'a str, NodePortRange, Role)> {
        let server_range = (self.server_range.source != Source::Object).then_some((
            "",
            self.server_range.ports,
            Role::Dynamic,
        ));
        let named = self.snapshot.port_ranges.iter().filter_map(|object| {
            let range = NodePortRange::of_object(object)?;
            Some((object.metadata.name.as_deref().unwrap_or_default(), range, object.spec.role))
        });
        let matches_placement = |range: NodePortRange| {
            placement.is_some_and(|placement| {
                placement.scope == Scope::Ports(range) || placement.scope == Scope::StaticPorts(range)
            })
        };
        let containing = named.chain(server_range).filter(|(_, range, _)| range.contains(port));
        containing.min_by_key(|(_, range, role)| (*role != Role::Excluded, !matches_placement(*range)))
    }

    /// Whether the API server's node port range is a guess that was widened beyond the default, because ports outside the default are in
    /// use. The real limits and bands of the range are then unknown.
    pub(super) fn is_port_range_widened(&self) -> bool {
        self.server_range.source == Source::Default && self.server_range.ports != NodePortRange::default()
    }

    fn place_port(&self, port: u16, owner: Option<&Service>) -> Origin {
        let (is_assumed, default) = (self.server_range.source == Source::Default, NodePortRange::default());
        let placement = Placement::in_ranges(&self.ledger, Value::Port(port));
        let found = self
            .port_range(port, placement.as_ref())
            .filter(|(name, ..)| !self.is_port_range_widened() || !name.is_empty());
        let location = match (found, placement) {
            (Some((name, range, Role::Excluded)), _) => {
                Location::Outside(format!("excluded by NodePortRange {name} ({range})"))
            }
            (Some(("", ..)), Some(placement)) if is_assumed => {
                Location::InRange(placement, "the default range".to_owned())
            }
            (Some(("", ..)), Some(placement)) => {
                Location::InRange(placement, "the API server's range".to_owned())
            }
            (Some((name, ..)), Some(placement)) => {
                Location::InRange(placement, format!("NodePortRange {name}"))
            }
            (Some((name, range, _)), None)
                if self.ledger.ports.deleting_ranges().any(|(other, ..)| other == name) =>
            {
                Location::Outside(format!("in {range} (NodePortRange {name})"))
            }
            (Some((name, range, _)), None) => Location::Outside(format!(
                "in {range} (NodePortRange {name}), but outside the API server's range"
            )),
            (None, _) if self.is_port_range_widened() => Location::Outside(format!(
                "range unknown; the cluster uses ports outside the default {default}"
            )),
            (None, _) if is_assumed => {
                Location::Outside(format!("not in any node port range, assuming the default {default}"))
            }
            (None, _) => Location::Outside("not in any node port range".to_owned()),
        };
        let (range, span) = found.map(|(name, range, _)| (name.to_owned(), range.to_string())).unzip();
        let range = range.filter(|name| !name.is_empty());
        Origin { range, span, ..self.describe(Value::Port(port), owner, &location) }
    }

    /// Returns the pool and the band within the pool, if the value comes from a pool. If the pool does not select `owner`, that Service got
    /// the value from the bands of the enclosing range, and the result is `None`.
    fn in_pool(&self, value: Value, owner: Option<&Service>) -> Option<Placement> {
        let placement = Placement::in_pool(&self.pools, &self.ledger, value)?;
        let labels =
            owner.and_then(|owner| self.snapshot.labels_for_pools(owner.metadata.namespace.as_deref()?));
        let Some((owner, labels)) = owner.zip(labels) else { return Some(placement) };
        let allocated = self.policy().describe(owner, &labels, &[value], &[]).pop()?;
        allocated.origin.filter(|placement| matches!(placement.scope, Scope::Pool(_)))
    }

    /// Builds the band, the pool and the message, in the same wording as the allocators' logs.
    fn describe(&self, value: Value, owner: Option<&Service>, location: &Location) -> Origin {
        let pool = self.pools.pool_of(value).map(ToOwned::to_owned);
        let in_pool = self.in_pool(value, owner);
        let part_of = pool.as_ref().map_or_default(|pool| format!(", part of ServicePool {pool}"));
        let (position_text, band) = match (&in_pool, location) {
            (Some(in_pool), Location::InRange(_, title)) => {
                (format!("in {in_pool}, within {title}"), Some(band_name(in_pool)))
            }
            (Some(in_pool), Location::Outside(details)) => (format!("in {in_pool}; {details}"), None),
            (None, Location::InRange(in_range, title)) => {
                (format!("in {in_range} ({title}){part_of}"), Some(band_name(in_range)))
            }
            (None, Location::Outside(details)) => (format!("{details}{part_of}"), None),
        };
        // If no Service has the value, its reservation is reported as the main result instead of being appended here.
        let reservation = owner
            .and(self.pools.describe_reservation(value, self.snapshot.now))
            .map(|reservation| format!("; {reservation}"));
        Origin { band, pool, message: position_text + &reservation.unwrap_or_default(), ..Origin::default() }
    }

    pub(crate) fn address_record(&self, ip: IpAddr) -> Option<LedgerSummary> {
        let object = self.snapshot.addresses.get(&ip)?;
        let parent = &object.spec.parent_ref;
        let key = (parent.namespace.clone().unwrap_or_default(), parent.name.clone());
        Some(LedgerSummary {
            kind: ObjectKind::Addresses.name(),
            name: object.metadata.name.clone().unwrap_or_default(),
            holder: Parent {
                resource: parent.resource.clone(),
                namespace: key.0.clone(),
                name: key.1.clone(),
            },
            created: object.metadata.creation_timestamp.as_ref().map(|time| time.0.to_string()),
            agrees: self
                .snapshot
                .services
                .get(&key)
                .is_some_and(|holder| claims::has(holder, Value::Address(ip))),
        })
    }

    pub(crate) fn port_record(&self, port: u16, owner: Option<&Service>) -> Option<LedgerSummary> {
        // A port that Services share by protocol has one object per protocol, named like `30080-udp`.
        let named = self.snapshot.node_ports.range(port.to_string()..);
        let objects = named.take_while(|(name, _)| nodeport::port_of(name) == Some(port));
        let (name, object) = objects.min_by_key(|(_, object)| {
            let parent = &object.spec.parent_ref;
            !owner.is_some_and(|owner| {
                owner.metadata.name.as_ref() == Some(&parent.name)
                    && owner.metadata.namespace.as_ref() == Some(&parent.namespace)
            })
        })?;
        let parent = &object.spec.parent_ref;
        let key = (parent.namespace.clone(), parent.name.clone());
        Some(LedgerSummary {
            kind: ObjectKind::NodePorts.name(),
            name: name.clone(),
            holder: Parent {
                resource: parent.resource.clone(),
                namespace: key.0.clone(),
                name: key.1.clone(),
            },
            created: object.metadata.creation_timestamp.as_ref().map(|time| time.0.to_string()),
            agrees: self
                .snapshot
                .services
                .get(&key)
                .is_some_and(|holder| claims::has(holder, Value::Port(port))),
        })
    }

    /// Returns a suffix for the origin's message. The suffix names the IPAddress or NodePort object that records the value's allocation.
    fn describe_record(&self, ledger: Option<&LedgerSummary>, value: Value) -> String {
        match ledger {
            Some(record) if record.agrees => {
                let since = record.created.as_ref().map_or_default(|time| format!(" since {time}"));
                format!("; recorded in {} {}{since}", record.kind, record.name)
            }
            Some(record) => {
                format!("; {} {} names {} as its holder", record.kind, record.name, record.holder)
            }
            None if self.snapshot.related.example_values.contains(&value) => {
                "; this is an example, and the real value is chosen on creation".to_owned()
            }
            None => String::new(),
        }
    }

    /// The addresses of a Service.
    pub(super) fn addresses(&self, service: &Service) -> Vec<AddressSummary> {
        let spec = spec_of(service);
        let describe = |address: &str, role: &'static str, origin: Origin| AddressSummary {
            address: address.to_owned(),
            role,
            origin,
        };
        let cluster = cluster_ips(spec).iter().filter_map(|text| {
            let ip: IpAddr = text.parse().ok()?;
            Some(describe(text, "ClusterIP", self.of(Value::Address(ip), Some(service))))
        });
        let unallocated = |message: &str| Origin { message: message.to_owned(), ..Origin::default() };
        let external = spec.external_ips.iter().flatten();
        let external = external.map(|ip| {
            describe(ip, "ExternalIP", unallocated("from spec.externalIPs; not allocated by Kubernetes"))
        });
        let load_balancer =
            ingress(service).iter().filter_map(|entry| entry.ip.as_deref().or(entry.hostname.as_deref()));
        let load_balancer = load_balancer
            .map(|ip| describe(ip, "LoadBalancer", unallocated("assigned by the load balancer controller")));
        cluster.chain(external).chain(load_balancer).collect()
    }

    /// The ports of a Service, with the health check node port last.
    pub(super) fn ports(&self, service: &Service) -> Vec<PortSummary> {
        let spec = spec_of(service);
        let node_port = |number: Option<i32>| number.and_then(|n| u16::try_from(n).ok()).filter(|n| *n != 0);
        let service_ports = ports(spec).iter().map(|port| PortSummary {
            name: port.name.clone().unwrap_or_default(),
            port: port.port,
            protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
            target_port: port.target_port.as_ref().map(|target| match target {
                k8s_openapi::apimachinery::pkg::util::intstr::IntOrString::Int(number) => number.to_string(),
                k8s_openapi::apimachinery::pkg::util::intstr::IntOrString::String(name) => name.clone(),
            }),
            node_port: port.node_port.filter(|number| *number != 0),
            origin: node_port(port.node_port).map(|number| self.of(Value::Port(number), Some(service))),
        });
        let health = node_port(spec.health_check_node_port).map(|number| PortSummary {
            name: "healthCheckNodePort".to_owned(),
            port: i32::from(number),
            protocol: "TCP".to_owned(),
            target_port: None,
            node_port: Some(i32::from(number)),
            origin: Some(self.of(Value::Port(number), Some(service))),
        });
        service_ports.chain(health).collect()
    }
}

/// The value of [`Origin::band`]. A StaticOnly range counts as a lower band, because both are kept for explicitly requested ports.
fn band_name(placement: &Placement) -> &'static str {
    let is_lower = placement.band == Some(Band::Lower) || matches!(placement.scope, Scope::StaticPorts(_));
    if is_lower { "Lower" } else { "Upper" }
}
