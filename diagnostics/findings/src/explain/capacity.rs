//! Counts the free addresses and node ports in each range and ServicePool, and checks whether they are enough for a Service that is waiting
//! for an allocation.
//!
//! If the input lacks some objects, the counts of allocated values can be too low, but never too high. A range that is reported as full is
//! therefore really full, but a range that seems to have room may be full too.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use schemars::JsonSchema;
use serde::Serialize;
use service_allocators::plan::Source as _;
use service_allocators::pools::{Chooser, Kind as ValueKind, Level, PoolUsers, Pools, Value, values_of};
use service_allocators::ranges::Objects;
use service_allocators::{Allocations, ClusterFamilies, Family, PortLedger, RangeState, ServicePrefix};
use service_api::crds::servicepool::User;
use service_api::crds::{Fallback, Role, ServicePool};
use service_api::service::{ports, spec_of};

use service_client::terminal::printable;

use super::claims;
use super::code::Code;
use super::finding::Finding;
use super::fix::Fix;
use super::kind::Kind;
use super::pending::MissingValue;
use super::snapshot::Snapshot;
use crate::words::listed;

/// The number of namespaces that are named as the largest users.
const MAX_NAMED_USERS: usize = 5;

/// The usage of one kind of value in a range or a ServicePool.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Usage {
    /// `ServiceCIDR`, `NodePortRange` or `ServicePool`.
    pub kind: &'static str,
    /// The name of that object.
    pub name: String,
    /// The CIDR or the ports of a range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub span: Option<String>,
    /// `ipv4`, `ipv6` or `nodePorts`.
    pub values: &'static str,
    /// The number of usable values.
    pub size: u64,
    /// The number of values that a new Service can get. For a pool, that excludes those that are reserved or cooling down.
    pub free: u64,
    /// The usage as text. If no value is free, it includes the consequence for new Services.
    pub message: String,
    /// If 80% of the values are used or withheld, the namespaces that use the most.
    #[serde(skip)]
    pub largest_users: Vec<User>,
    /// Whether new Services can get their values elsewhere when this range or pool is full.
    #[serde(skip)]
    has_alternative: bool,
    #[serde(skip)]
    fix: Fix,
}

impl Usage {
    /// Whether at least 80% of the values are used or withheld.
    #[must_use]
    pub fn is_filling(&self) -> bool {
        Level::of(self.size - self.free, self.free) != Level::Normal
    }

    /// A sentence that names the largest users, if there are any.
    #[must_use]
    pub fn describe_users(&self) -> Option<String> {
        let users: Vec<String> = (self.largest_users.iter())
            .map(|user| format!("{} ({})", printable(&user.namespace), user.values))
            .collect();
        (!users.is_empty()).then(|| format!("Largest users: {}.", users.join(", ")))
    }

    /// The finding `RangeFull`, if no value is free.
    #[must_use]
    pub(crate) fn finding(&self) -> Option<Finding> {
        (self.free == 0).then(|| {
            let code = Code::RangeFull;
            let finding =
                if self.has_alternative { code.note(&self.message) } else { code.warning(&self.message) };
            finding.with_fix(self.fix)
        })
    }
}

/// Returns the usage of the ranges and ServicePools in `objects`, except for those that have no allocatable values.
#[must_use]
pub fn usage_of(objects: &Objects, allocations: &Allocations, now: i64) -> Vec<Usage> {
    Capacity::new(allocations.clone(), &objects.cidrs, &objects.pools, objects.services.iter(), now).usage
}

/// The ranges of a cluster, with nothing allocated.
pub(super) fn empty_ranges(cidrs: &[ServiceCIDR], ports: PortLedger) -> Allocations {
    let mut allocations = Allocations::new(ClusterFamilies::dual(Family::V4), ports);
    // An invalid ServiceCIDR provides no addresses.
    allocations.addresses.set_service_cidrs(cidrs);
    allocations
}

/// The reason why a cluster IP or node port cannot be allocated to a Service.
pub(super) struct Shortage {
    pub(crate) message: String,
    pub(crate) fix: Fix,
}

/// The ranges and pools of a cluster, with everything that is known to be allocated.
pub(crate) struct Capacity {
    allocations: Allocations,
    pools: Pools,
    now: i64,
    pub(crate) usage: Vec<Usage>,
}

impl Capacity {
    pub(super) fn of(snapshot: &Snapshot, now: i64) -> Self {
        let mut allocations = empty_ranges(&snapshot.cidrs, snapshot.port_ledger());
        for address in snapshot.addresses.keys() {
            allocations.addresses.insert(*address);
        }
        allocations.ports.insert_objects(snapshot.node_ports.values());
        for (_, service) in snapshot.accepted_services() {
            allocations.insert_existing(service);
        }
        let services = snapshot.accepted_services().map(|(_, service)| service);
        Self::new(allocations, &snapshot.cidrs, &snapshot.pools, services, now)
    }

    fn new<'a>(
        allocations: Allocations,
        cidrs: &[ServiceCIDR],
        pool_objects: &[ServicePool],
        services: impl Iterator<Item = &'a Service>,
        now: i64,
    ) -> Self {
        let pools = Pools::restored(pool_objects, &allocations);
        let ranges = ranges(&allocations, cidrs);
        let mut usage: Vec<Usage> = ranges.iter().map(|range| range.usage(&ranges)).collect();
        usage.extend(pool_objects.iter().flat_map(|object| pool_usage(object, &pools, &allocations, now)));
        if usage.iter().any(Usage::is_filling) {
            name_users(&mut usage, &ranges, &pools, &allocations, services);
        }
        Self { allocations, pools, now, usage }
    }

    /// Chooses the `missing` IP addresses and ports as the allocator would, and returns the reason for the first failure. Pools are ignored
    /// if the labels of the Service's namespace are unknown.
    pub(super) fn shortage<'a>(
        &self,
        service: &Service,
        namespace_labels: Option<&BTreeMap<String, String>>,
        missing: impl IntoIterator<Item = MissingValue<'a>>,
    ) -> Option<Shortage> {
        let (no_pools, no_labels, mut random) = (Pools::default(), BTreeMap::new(), StdRng::seed_from_u64(0));
        let pools = if namespace_labels.is_some() { &self.pools } else { &no_pools };
        let mut chooser =
            Chooser::new(pools, service, namespace_labels.unwrap_or(&no_labels), self.now, &mut random);

        let mut node_ports: Vec<u16> = claims::values(service)
            .into_iter()
            .filter_map(|value| if let Value::Port(port) = value { Some(port) } else { None })
            .collect();
        // Ports with the same number share one node port.
        let with_node_port = ports(spec_of(service)).iter().filter(|port| port.node_port.unwrap_or(0) != 0);
        let mut ports_with_node_port: BTreeSet<i32> = with_node_port.map(|port| port.port).collect();

        for value in missing {
            let chosen = match value {
                MissingValue::ClusterIp(family) => chooser
                    .choose_address(&self.allocations.addresses, family)
                    .map(Value::Address)
                    .map_err(|error| error.details),
                MissingValue::NodePort(port) if !ports_with_node_port.insert(port.port) => continue,
                MissingValue::NodePort(port) => chooser
                    .choose_port(Some(port), &self.allocations.ports, &node_ports)
                    .map(Value::Port)
                    .map_err(|error| error.details),
                MissingValue::HealthCheckNodePort => chooser
                    .choose_port(None, &self.allocations.ports, &node_ports)
                    .map(Value::Port)
                    .map_err(|error| error.details),
            };
            match chosen {
                Ok(Value::Address(_)) => {}
                Ok(Value::Port(port)) => {
                    node_ports.insert(node_ports.partition_point(|taken| *taken < port), port);
                }
                // The error has details only if a ServicePool prevents the allocation.
                Err(Some(details)) => {
                    return Some(Shortage {
                        message: format!("Allocation fails: {details}."),
                        fix: Fix::EnlargePool,
                    });
                }
                Err(None) => return Some(self.shortage_in_ranges(value.kind())),
            }
        }
        None
    }

    fn shortage_in_ranges(&self, kind: ValueKind) -> Shortage {
        let of_kind = self.usage.iter().filter(|usage| usage.values == kind.name());
        let full = listed(of_kind.filter(|usage| usage.free == 0).filter_map(|usage| {
            Some(format!("{} {} ({}) is full", usage.kind, usage.name, usage.span.as_ref()?))
        }));
        let message = if full.is_empty() {
            format!("Too few {} are free for automatic allocation.", kind.noun())
        } else {
            format!("Too few {} are free: {full}.", kind.noun())
        };
        Shortage { message, fix: Fix::add_range(kind) }
    }
}

/// Sets the largest users of the ranges and pools that are filling. `usage` starts with one item for each of `ranges`.
fn name_users<'a>(
    usage: &mut [Usage],
    ranges: &[Range<'_>],
    pools: &Pools,
    allocations: &Allocations,
    services: impl Iterator<Item = &'a Service>,
) {
    let (mut namespaces, mut in_pools) = (BTreeMap::new(), PoolUsers::default());
    for service in services {
        let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
        for value in values_of(service) {
            namespaces.insert(value, namespace);
            // A pool's usage leaves out the values of a range that is being deleted, for example.
            let is_counted = match value {
                Value::Address(address) => allocations.addresses.is_usable(address),
                Value::Port(port) => allocations.ports.check_range(port.into()).is_ok(),
            };
            if let Some(pool) = pools.pool_of(value).filter(|_| is_counted) {
                in_pools.add(pool, value.kind(), namespace);
            }
        }
    }
    for (index, usage) in usage.iter_mut().enumerate().filter(|(_, usage)| usage.is_filling()) {
        let mut in_range = PoolUsers::default();
        let users = if let Some(range) = ranges.get(index) {
            for (value, namespace) in namespaces.range(range.bounds.clone()) {
                in_range.add(&usage.name, value.kind(), namespace);
            }
            &in_range
        } else {
            &in_pools
        };
        let kind = ValueKind::ALL.into_iter().find(|kind| kind.name() == usage.values);
        usage.largest_users = (users.largest(&usage.name, kind, MAX_NAMED_USERS))
            .map(|(namespace, count)| User { namespace: namespace.to_owned(), values: count.cast_signed() })
            .collect();
    }
}

/// A CIDR of a ready ServiceCIDR, or a node port range that is not excluded.
struct Range<'a> {
    name: &'a str,
    span: String,
    bounds: RangeInclusive<Value>,
    values: ValueKind,
    /// False if its values are allocated only to Services that request them explicitly.
    is_automatic: bool,
    /// `(allocated, free)` for each of the range's two bands: the band for explicit requests and the band for automatic allocation.
    bands: [(u64, u64); 2],
}

fn ranges<'a>(allocations: &'a Allocations, cidrs: &'a [ServiceCIDR]) -> Vec<Range<'a>> {
    let mut ranges = Vec::new();
    for cidr in cidrs.iter().filter(|cidr| RangeState::of(cidr) == RangeState::Ready) {
        let texts = cidr.spec.iter().flat_map(|spec| spec.cidrs.iter().flatten());
        for prefix in texts.filter_map(|text| text.parse::<ServicePrefix>().ok()) {
            ranges.push(Range {
                name: cidr.metadata.name.as_deref().unwrap_or_default(),
                span: prefix.to_string(),
                bounds: Value::Address(prefix.base())..=Value::Address(prefix.net().broadcast()),
                values: ValueKind::of(Family::of(prefix.net().addr())),
                is_automatic: true,
                bands: allocations.addresses.fill(prefix).unwrap_or_default(),
            });
        }
    }
    for (name, ports, role) in allocations.ports.named_ranges() {
        ranges.push(Range {
            name,
            span: ports.to_string(),
            bounds: Value::Port(ports.first())..=Value::Port(ports.last()),
            values: ValueKind::Port,
            is_automatic: role == Role::Dynamic,
            bands: allocations.ports.fill(name).unwrap_or_default(),
        });
    }
    // An excluded range has no usable ports.
    ranges.retain(|range| range.size() > 0);
    ranges
}

impl Range<'_> {
    fn kind(&self) -> Kind {
        if self.values == ValueKind::Port { Kind::NodePortRange } else { Kind::ServiceCidr }
    }

    fn title(&self) -> String {
        format!("{} {} ({})", self.kind().name(), self.name, self.span)
    }

    fn free(&self) -> u64 {
        self.bands[0].1.saturating_add(self.bands[1].1)
    }

    fn size(&self) -> u64 {
        self.free().saturating_add(self.bands[0].0 + self.bands[1].0)
    }

    fn usage(&self, all: &[Self]) -> Usage {
        let (title, noun, size, free) = (self.title(), self.values.noun(), self.size(), self.free());
        let with_free_values =
            all.iter().filter(|other| other.values == self.values && other.is_automatic && other.free() > 0);
        let has_alternative = with_free_values.clone().next().is_some();
        let message = if free > 0 && Level::of(size - free, free) != Level::Normal {
            format!("{title} is filling: {} of {size} {noun} are used.", size - free)
        } else if free > 0 {
            format!("{title} has {free} of {size} {noun} free.")
        } else {
            let effect = if has_alternative {
                format!("New Services get {noun} from {}", listed(with_free_values.map(Self::title)))
            } else {
                "No other range has room for automatic allocation, so new Services get none".to_owned()
            };
            format!("{title} is full: {size} of {size} {noun} are allocated. {effect}.")
        };
        Usage {
            kind: self.kind().name(),
            name: self.name.to_owned(),
            span: Some(self.span.clone()),
            values: self.values.name(),
            size,
            free,
            message,
            largest_users: Vec::new(),
            has_alternative,
            fix: Fix::add_range(self.values),
        }
    }
}

/// Returns a pool's usage of IPv4 addresses, IPv6 addresses and node ports. Only values that lie inside a range are counted.
fn pool_usage(object: &ServicePool, pools: &Pools, allocations: &Allocations, now: i64) -> Vec<Usage> {
    let name = object.metadata.name.clone().unwrap_or_default();
    let has_alternative = object.spec.fallback == Fallback::Allowed;
    let effect = if has_alternative {
        "Its new Services fall back to values outside the pool"
    } else {
        "It forbids fallback, so its new Services get none"
    };
    let usable = pools
        .availability(&name, allocations, now)
        .into_iter()
        .filter(|(_, availability)| availability.total_size() > 0);
    let usage = usable.map(|(values, availability)| {
        let (noun, size, free) = (values.noun(), availability.total_size(), availability.total_free());
        let withheld = availability.withheld;
        let causes = pools.other_causes(&name, values, now, |value| allocations.contains(value));
        let withheld =
            if withheld.count() > 0 { format!(", with {withheld}{causes}") } else { String::new() };
        let used = availability.total_used();
        let message = if free > 0 && Level::of(size - free, free) != Level::Normal {
            format!("ServicePool {name} is filling: {used} of {size} {noun} are used{withheld}.")
        } else if free > 0 {
            format!("ServicePool {name} has {free} of {size} {noun} free{withheld}.")
        } else {
            format!("ServicePool {name} is full: {used} of {size} {noun} are allocated{withheld}. {effect}.")
        };
        Usage {
            kind: Kind::ServicePool.name(),
            name: name.clone(),
            span: None,
            values: values.name(),
            size,
            free,
            message,
            largest_users: Vec::new(),
            has_alternative,
            fix: Fix::EnlargePool,
        }
    });
    usage.collect()
}
