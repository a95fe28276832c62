//! Counts the free addresses and node ports in each range and ServicePool, and in the *shared range*: the values that a
//! Service without a pool can get automatically.
//!
//! If the input lacks some objects, the counts of allocated values can be too low, but never too high. A range that is reported as full is
//! therefore really full, but a range that seems to have room may be full too.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use schemars::JsonSchema;
use serde::Serialize;
use serde::Serializer;
use service_allocators::pools::{Availability, Unavailable};
use service_allocators::pools::{Kind as ValueKind, Level, Policy, PoolUsers, Value, values_of};
use service_allocators::{ClusterFamilies, RangeState, ServicePrefix};
use service_api::crds::servicepool::{Fallback, User};
use service_api::crds::{Role, ServicePool};
use service_client::objects::ObjectKind;
use service_client::terminal::printable;

use super::code::Code;
use super::finding::Finding;
use super::fix::Fix;
use super::origin::Origins;
use super::related::ObjectId;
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
    /// Whether these are the values that a Service without a pool can get automatically. If they are not exactly those of one range,
    /// there is no `span`, and `kind` and `name` are those of the first range.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// `ipv4`, `ipv6` or `nodePorts`.
    #[serde(serialize_with = "as_name")]
    #[schemars(with = "String")]
    pub values: ValueKind,
    /// The number of usable values.
    pub size: u64,
    /// The number of values that a new Service can get. That excludes those that are reserved or cooling down.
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
    /// The values of a range.
    #[serde(skip)]
    bounds: Option<RangeInclusive<Value>>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn as_name<S: Serializer>(kind: &ValueKind, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(kind.name())
}

impl Usage {
    fn new(kind: ObjectKind, name: &str, values: ValueKind, counts: &Availability, message: String) -> Self {
        Self {
            kind: kind.name(),
            name: name.to_owned(),
            span: None,
            shared: false,
            values,
            size: counts.usable,
            free: counts.total_free(),
            message,
            largest_users: Vec::new(),
            has_alternative: false,
            fix: Fix::add_range(values),
            bounds: None,
        }
    }

    /// Adds the consequence for new Services to the message, if no value is free.
    fn with_effect(mut self, has_alternative: bool, effect: &str) -> Self {
        if self.free == 0 {
            self.message = format!("{} {effect}.", self.message);
        }
        Self { has_alternative, ..self }
    }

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

    /// The finding `RangeFull` if no value is free, or else `RangeFilling` if the shared range is filling.
    #[must_use]
    fn finding(&self) -> Option<Finding> {
        match self.free {
            0 if self.has_alternative => Some(Code::RangeFull.note(&self.message).with_fix(self.fix)),
            0 => Some(Code::RangeFull.warning(&self.message).with_fix(self.fix)),
            _ => (self.shared && self.is_filling()).then(|| Code::RangeFilling.warning(&self.message)),
        }
    }
}

/// A kind of value that no Service without a pool can get automatically. That can be intended, so every view shows it as a note.
#[derive(Clone, Debug, Serialize)]
pub struct EmptySharedRange {
    /// `ipv4`, `ipv6` or `nodePorts`.
    #[serde(serialize_with = "as_name")]
    pub values: ValueKind,
    /// The note.
    pub message: String,
}

impl EmptySharedRange {
    /// Finds the empty shared ranges. An input without the default ServiceCIDR does not show all addresses.
    pub(crate) fn all(policy: Policy<'_>, cidrs: &[ServiceCIDR]) -> Vec<Self> {
        let knows_addresses = cidrs.iter().any(|cidr| ClusterFamilies::defined_by(cidr).is_some());
        let known = ValueKind::ALL.into_iter().filter(|kind| *kind == ValueKind::Port || knows_addresses);
        let describe = |values: ValueKind| {
            let largest = policy.largest_withholder(values).map_or_default(|largest| format!(" {largest}."));
            let message = format!(
                "Services without a pool get no {}, because no range offers any for automatic allocation outside exclusive pools.{largest}",
                values.noun()
            );
            Self { values, message }
        };
        known.filter(|kind| policy.has_nothing_shared(*kind)).map(describe).collect()
    }

    /// The finding, and the default range, on which it is reported.
    fn finding(&self) -> (ObjectId, Finding) {
        let kind =
            if self.values == ValueKind::Port { ObjectKind::NodePortRanges } else { ObjectKind::Cidrs };
        (ObjectId::new(kind.name(), "", "kubernetes"), Code::SharedRangeEmpty.note(&self.message))
    }
}

/// Returns the usage of the ranges, the shared range and the ServicePools, except for those that have no allocatable values.
pub(crate) fn usage<'a>(
    policy: Policy<'_>,
    cidrs: &[ServiceCIDR],
    pool_objects: &[ServicePool],
    services: impl Iterator<Item = &'a Service>,
) -> Vec<Usage> {
    let ranges = ranges(policy, cidrs);
    let mut usage: Vec<Usage> = ranges.iter().map(|range| range.usage(&ranges)).collect();
    for (kind, counts) in ValueKind::ALL.into_iter().filter_map(|kind| Some((kind, policy.shared(kind)?))) {
        let automatic =
            || ranges.iter().enumerate().filter(|(_, range)| range.values == kind && range.is_automatic);
        let is_same = |range: &Range<'_>| {
            (range.counts.usable, range.counts.total_free()) == (counts.usable, counts.total_free())
        };
        if let Some((index, _)) = automatic().find(|(_, range)| is_same(range)) {
            usage[index].shared = true;
            usage[index].has_alternative = false;
        } else if let Some((_, first)) = automatic().next() {
            let largest = policy.largest_withholder(kind).map_or_default(|largest| format!(" {largest}."));
            let message =
                counts.describe("The shared range for Services without a pool", kind, "") + &largest;
            let shared =
                Usage { shared: true, ..Usage::new(first.kind(), first.name, kind, &counts, message) };
            usage.push(shared.with_effect(false, "New Services without a pool get none"));
        }
    }
    usage.extend(pool_objects.iter().flat_map(|object| pool_usage(object, policy)));
    if usage.iter().any(Usage::is_filling) {
        name_users(&mut usage, policy, services);
    }
    usage
}

impl Origins<'_> {
    /// The usage of the snapshot's ranges and ServicePools.
    pub(crate) fn usage(&self) -> Vec<Usage> {
        let services = self.snapshot.accepted_services().map(|(_, service)| service);
        usage(self.policy(), &self.snapshot.cidrs, &self.snapshot.pools, services)
    }

    /// The findings about ranges and ServicePools that have few values left, or none.
    pub(crate) fn shortages(&self) -> Vec<(ObjectId, Finding)> {
        let (usage, empty) = (self.usage(), EmptySharedRange::all(self.policy(), &self.snapshot.cidrs));
        let scarce = usage
            .iter()
            .filter_map(|usage| Some((ObjectId::new(usage.kind, "", &usage.name), usage.finding()?)));
        scarce.chain(empty.iter().map(EmptySharedRange::finding)).collect()
    }
}

/// Sets the largest users of the ranges and pools that are filling.
fn name_users<'a>(usage: &mut [Usage], policy: Policy<'_>, services: impl Iterator<Item = &'a Service>) {
    let (mut namespaces, mut in_pools) = (BTreeMap::new(), PoolUsers::default());
    for service in services {
        let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
        for value in values_of(service) {
            namespaces.insert(value, namespace);
            // A pool's usage leaves out the values of a range that is being deleted, for example.
            let is_counted =
                || !matches!(policy.why_closed(value), Some(Unavailable::NotReady | Unavailable::OutOfRange));
            if let Some(pool) = policy.pools.pool_of(value).filter(|_| is_counted()) {
                in_pools.add(pool, value.kind(), namespace);
            }
        }
    }
    for usage in usage.iter_mut().filter(|usage| usage.is_filling()) {
        let mut in_range = PoolUsers::default();
        let values: Vec<_> = match &usage.bounds {
            Some(bounds) => namespaces.range(bounds.clone()).collect(),
            None if usage.shared => {
                namespaces.iter().filter(|(value, _)| policy.is_shared(**value)).collect()
            }
            None => Vec::new(),
        };
        for (value, namespace) in values {
            in_range.add(&usage.name, value.kind(), namespace);
        }
        let users = if usage.kind == ObjectKind::Pools.name() { &in_pools } else { &in_range };
        usage.largest_users = (users.largest(&usage.name, Some(usage.values), MAX_NAMED_USERS))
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
    counts: Availability,
}

fn ranges<'a>(policy: Policy<'a>, cidrs: &'a [ServiceCIDR]) -> Vec<Range<'a>> {
    let mut ranges = Vec::new();
    for cidr in cidrs.iter().filter(|cidr| RangeState::of(cidr) == RangeState::Ready) {
        let texts = cidr.spec.iter().flat_map(|spec| spec.cidrs.iter().flatten());
        for prefix in texts.filter_map(|text| text.parse::<ServicePrefix>().ok()) {
            ranges.push(Range {
                name: cidr.metadata.name.as_deref().unwrap_or_default(),
                span: prefix.to_string(),
                bounds: Value::Address(prefix.base())..=Value::Address(prefix.net().broadcast()),
                values: ValueKind::of(prefix.family()),
                is_automatic: true,
                counts: policy.availability_in_cidr(prefix),
            });
        }
    }
    for (name, ports, role) in policy.ledger.ports.named_ranges() {
        ranges.push(Range {
            name,
            span: ports.to_string(),
            bounds: Value::Port(ports.first())..=Value::Port(ports.last()),
            values: ValueKind::Port,
            is_automatic: role == Role::Dynamic,
            counts: policy.availability_in_port_range(name).unwrap_or_default(),
        });
    }
    // If a pool keeps every Service from a part of a range, the usage of that pool is what counts.
    ranges.retain(|range| range.counts.is_wholly_usable());
    ranges
}

impl Range<'_> {
    fn kind(&self) -> ObjectKind {
        if self.values == ValueKind::Port { ObjectKind::NodePortRanges } else { ObjectKind::Cidrs }
    }

    fn title(&self) -> String {
        format!("{} {} ({})", self.kind().name(), self.name, self.span)
    }

    fn usage(&self, all: &[Self]) -> Usage {
        let message = self.counts.describe(&self.title(), self.values, "");
        let usage = Usage {
            span: Some(self.span.clone()),
            bounds: Some(self.bounds.clone()),
            ..Usage::new(self.kind(), self.name, self.values, &self.counts, message)
        };
        if usage.free > 0 {
            return usage;
        }
        let others = all.iter().filter(|other| {
            other.values == self.values && other.is_automatic && other.counts.total_free() > 0
        });
        match &*listed(others.map(Self::title)) {
            "" => usage.with_effect(
                false,
                "No other range has room for automatic allocation, so new Services get none",
            ),
            others => {
                usage.with_effect(true, &format!("New Services get {} from {others}", self.values.noun()))
            }
        }
    }
}

/// Returns a pool's usage of IPv4 addresses, IPv6 addresses and node ports. Only values that lie inside a range are counted.
fn pool_usage(object: &ServicePool, Policy { pools, ledger, now }: Policy<'_>) -> Vec<Usage> {
    let name = object.metadata.name.as_deref().unwrap_or_default();
    let has_alternative = object.spec.fallback == Fallback::Allowed;
    let effect = if has_alternative {
        "Its new Services fall back to values outside the pool"
    } else {
        "It forbids fallback, so its new Services get none"
    };
    let usable = pools.availability(name, ledger, now).into_iter().filter(|(_, counts)| counts.usable > 0);
    let usage = usable.map(|(values, counts)| {
        let causes = pools.other_causes(name, values, now, |value| ledger.contains(value));
        let message = counts.describe(&format!("ServicePool {name}"), values, &causes);
        let usage = Usage::new(ObjectKind::Pools, name, values, &counts, message);
        Usage { fix: Fix::EnlargePool, ..usage.with_effect(has_alternative, effect) }
    });
    usage.collect()
}
