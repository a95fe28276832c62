//! Computes which addresses and ports a step of `verify` may use in its scratch namespace. This module does no I/O.
//!
//! Each range has two bands: automatic allocation uses the upper band first, which leaves the lower band for Services that request a
//! specific value. A ServicePool may have a cool-down, during which a released value is not reused.

use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, ops};

use ipnet::IpNet;
use service_allocators::bands::{address_band, port_band};
use service_allocators::pools::{Kind, Pools, Value};
use service_allocators::{Family, NodePortRange, ServicePrefix, prefix};
use service_api::crds::{self, Role, ServicePool};

/// A search through consecutive values covers at most this many of them. Before Kubernetes 1.33, only the first 65,536 addresses of an
/// IPv6 range are usable.
const MAX_SEARCHED: u128 = 65_000;
/// The maximum number of addresses or ports of one kind that a step holds at the same time.
pub(super) const MAX_HELD: usize = 5;
/// The number of free values that a run needs. A step must leave at least as many values to other clients as it holds itself.
const HEADROOM: usize = 2 * MAX_HELD;

#[derive(Debug, Clone, Copy)]
pub(super) enum Band {
    Lower,
    Upper,
}

/// A range of cluster IPs or node ports. Its two bands are stored as ranges of integers.
#[derive(Debug, Clone)]
pub(super) struct Range {
    pub(super) kind: Kind,
    pub(super) name: String,
    lower: ops::Range<u128>,
    upper: ops::Range<u128>,
}

impl Range {
    fn new(kind: Kind, name: String, all: ops::Range<u128>, band: u64) -> Self {
        let boundary = all.start.saturating_add(band.into()).min(all.end);
        Self { kind, name, lower: all.start..boundary, upper: boundary..all.end }
    }

    pub(super) fn of_prefix(cidr: ServicePrefix) -> Self {
        let first = prefix::number(cidr.base()).saturating_add(1);
        let all = first..first.saturating_add(cidr.usable().into());
        Self::new(Kind::of(cidr.family()), cidr.to_string(), all, address_band(cidr.size()))
    }

    pub(super) fn of_ports(ports: NodePortRange, band: Option<i32>) -> Self {
        let band = band.map_or(port_band(ports.size()), |band| band.unsigned_abs().into());
        let first = u128::from(ports.first());
        let all = first..first + u128::from(ports.size());
        Self::new(Kind::Port, ports.to_string(), all, band)
    }

    /// Unlike a ServiceCIDR, a pool includes the first and last address of its CIDR.
    fn of_pool_cidr(net: IpNet, band: Option<i64>) -> Self {
        let all = prefix::number(net.network())..prefix::number(net.broadcast()).saturating_add(1);
        let band = match (band, address_band(all.end - all.start)) {
            (Some(band), _) => band.unsigned_abs(),
            (None, 0) => 0,
            // The default band ends where it would in a ServiceCIDR.
            (None, band) => band + 1,
        };
        Self::new(Kind::of(Family::of(net.addr())), net.to_string(), all, band)
    }

    fn of_pool(pool: &ServicePool) -> Vec<Self> {
        let (spec, band) = (&pool.spec, pool.spec.lower_band.unwrap_or_default());
        let cidrs = spec.addresses.iter().filter_map(|cidr| cidr.parse().ok());
        let ports = spec.node_ports.iter().filter_map(|span| port_range(span.first_port, span.last_port));
        cidrs
            .map(|cidr| Self::of_pool_cidr(cidr, band.addresses))
            .chain(ports.map(|ports| Self::of_ports(ports, band.node_ports)))
            .collect()
    }

    /// The parts of a pool's range that the API server can allocate. A range inside one of the server's keeps its bands. A wider one has the
    /// bands of the server's ranges, or a lower band of `lower_size` in each.
    fn fitted_to(self, server_ranges: &[Self], lower_size: Option<u64>) -> Vec<Self> {
        let (first, end) = (self.lower.start, self.upper.end);
        let overlapping: Vec<&Self> = (server_ranges.iter())
            .filter(|server| server.kind == self.kind && server.lower.start < end && first < server.upper.end)
            .collect();
        // Unlike a pool's range, the range of a ServiceCIDR leaves out its network and broadcast addresses.
        let margin = u128::from(self.kind != Kind::Port);
        let contains = |server: &&&Self| {
            server.lower.start - margin <= first && end <= server.upper.end.saturating_add(margin)
        };
        let part = |server: &Self, name: String, boundary: u128| {
            let (first, end) = (first.max(server.lower.start), end.min(server.upper.end));
            let boundary = boundary.clamp(first, end);
            Self { kind: self.kind, name, lower: first..boundary, upper: boundary..end }
        };
        if let Some(server) =
            overlapping.iter().filter(contains).max_by_key(|server| server.upper.end - server.lower.start)
        {
            return vec![part(server, self.name.clone(), self.upper.start)];
        }
        let wider = overlapping.iter().map(|server| {
            let start = first.max(server.lower.start - margin);
            let boundary = lower_size.map_or(server.upper.start, |size| start.saturating_add(size.into()));
            part(server, format!("{} in {}", self.name, server.name), boundary)
        });
        if overlapping.is_empty() { vec![self.clone()] } else { wider.collect() }
    }

    fn band(&self, band: Band) -> &ops::Range<u128> {
        match band {
            Band::Lower => &self.lower,
            Band::Upper => &self.upper,
        }
    }

    fn band_contains(&self, band: Band, value: Value) -> bool {
        value.kind() == self.kind && self.band(band).contains(&number(value))
    }

    pub(super) fn contains(&self, value: Value) -> bool {
        self.band_contains(Band::Lower, value) || self.band_contains(Band::Upper, value)
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let span = |band: &ops::Range<u128>| {
            let last = value(self.kind, band.clone().next_back()?)?;
            Some(format!("{}-{last}", value(self.kind, band.start)?))
        };
        let [lower, upper] = [&self.lower, &self.upper].map(|band| span(band).unwrap_or("empty".to_owned()));
        write!(f, "{} (lower band {lower}, upper band {upper})", self.name)
    }
}

fn number(value: Value) -> u128 {
    match value {
        Value::Address(address) => prefix::number(address),
        Value::Port(port) => port.into(),
    }
}

fn value(kind: Kind, number: u128) -> Option<Value> {
    match kind {
        Kind::V4 => prefix::address(Family::V4, number).map(Value::Address),
        Kind::V6 => prefix::address(Family::V6, number).map(Value::Address),
        Kind::Port => u16::try_from(number).ok().map(Value::Port),
    }
}

/// Converts `numbers` to addresses or ports. The iteration starts at an offset that depends on `seed`, and wraps around at the end.
fn rotated(kind: Kind, numbers: ops::Range<u128>, seed: u32) -> impl Iterator<Item = Value> {
    let length = MAX_SEARCHED.min(numbers.end - numbers.start);
    (0..length).filter_map(move |index| value(kind, numbers.start + (index + u128::from(seed)) % length))
}

pub(super) fn port_range(first: i32, last: i32) -> Option<NodePortRange> {
    NodePortRange::new(first.try_into().ok()?, last.try_into().ok()?)
}

/// The ranges and rules of a cluster, and the values that were taken at the start of the run.
pub(super) struct Bands {
    /// The ranges of the API server.
    pub(super) server_ranges: Vec<Range>,
    pub(super) port_ranges: Vec<crds::NodePortRange>,
    pub(super) pools: Pools,
    /// The ranges of all pools.
    pool_ranges: Vec<Range>,
    /// The pools that select the run's Services.
    selected_pools: BTreeMap<Kind, ServicePool>,
    taken: BTreeSet<Value>,
}

impl Bands {
    pub(super) fn new(server_ranges: Vec<Range>, taken: BTreeSet<Value>) -> Self {
        Self {
            server_ranges,
            port_ranges: Vec::new(),
            pools: Pools::default(),
            pool_ranges: Vec::new(),
            selected_pools: BTreeMap::new(),
            taken,
        }
    }

    /// Applies the cluster's pools, given the labels of the run's Services and of their namespace.
    pub(super) fn set_pools(
        &mut self,
        pools: &[ServicePool],
        service: &BTreeMap<String, String>,
        namespace: &BTreeMap<String, String>,
    ) {
        self.pools = Pools::new(pools);
        self.pool_ranges = pools.iter().flat_map(Range::of_pool).collect();
        let membership = self.pools.membership(service, namespace);
        for kind in Kind::ALL {
            let name =
                self.pools.names().find(|(id, _)| membership.pool(kind) == Some(*id)).map(|(_, name)| name);
            let pool = pools.iter().find(|pool| pool.metadata.name.as_deref() == name);
            self.selected_pools.extend(pool.map(|pool| (kind, pool.clone())));
        }
        let cooling_values =
            pools.iter().flat_map(|pool| &pool.status).flat_map(|status| &status.cooling_down);
        self.taken.extend(cooling_values.filter_map(|cooling| Value::parse(&cooling.value)));
    }

    pub(super) fn selected_pool(&self, kind: Kind) -> Option<&ServicePool> {
        self.selected_pools.get(&kind)
    }

    pub(super) fn selected_pool_name(&self, kind: Kind) -> Option<&str> {
        self.selected_pool(kind)?.metadata.name.as_deref()
    }

    /// The ranges from which the run's Services should get values of this kind.
    pub(super) fn ranges(&self, kind: Kind) -> Vec<Range> {
        let mut ranges: Vec<Range> = if let Some(pool) = self.selected_pool(kind) {
            let band = pool.spec.lower_band.unwrap_or_default();
            let size = if kind == Kind::Port { band.node_ports.map(i64::from) } else { band.addresses };
            let fitted = |range: Range| range.fitted_to(&self.server_ranges, size.map(i64::unsigned_abs));
            Range::of_pool(pool).into_iter().flat_map(fitted).collect()
        } else {
            let dynamic =
                self.port_ranges.iter().map(|range| &range.spec).filter(|spec| spec.role == Role::Dynamic);
            dynamic
                .filter_map(|spec| {
                    Some(Range::of_ports(port_range(spec.first_port, spec.last_port)?, spec.lower_band))
                })
                .chain(self.server_ranges.iter().cloned())
                .collect()
        };
        let mut names = BTreeSet::new();
        ranges.retain(|range| range.kind == kind && names.insert(range.name.clone()));
        ranges
    }

    /// Whether a value is in a range of the API server, and in the same pool as the run's Services. If the Services have no pool, the
    /// value must be outside all pools.
    fn is_usable(&self, value: Value) -> bool {
        self.server_ranges.iter().any(|range| range.contains(value))
            && self.pools.pool_of(value) == self.selected_pool_name(value.kind())
    }

    /// The usable values of a band. The band is cut into parts wherever another range begins or ends. Checking the first value of a part
    /// then shows whether the whole part is usable, however large it is.
    fn usable<'a>(&'a self, range: &Range, band: Band, seed: u32) -> impl Iterator<Item = Value> + use<'a> {
        let (kind, numbers) = (range.kind, range.band(band));
        let others = self.server_ranges.iter().chain(&self.pool_ranges).filter(|other| other.kind == kind);
        let bounds = others.flat_map(|other| [other.lower.start, other.upper.end]);
        let mut cuts: BTreeSet<u128> = bounds.filter(|bound| numbers.contains(bound)).collect();
        cuts.extend([numbers.start, numbers.end]);
        let parts: Vec<_> = cuts.iter().zip(cuts.iter().skip(1)).map(|(start, end)| *start..*end).collect();
        parts
            .into_iter()
            .filter(move |part| value(kind, part.start).is_some_and(|first| self.is_usable(first)))
            .flat_map(move |part| rotated(kind, part, seed))
    }

    /// If a pool selects the run's Services but has no usable value of this kind, returns the pool's name.
    pub(super) fn unusable_pool(&self, kind: Kind) -> Option<&str> {
        // The API server's node port range may be unknown, because a policy can deny the request that reveals it.
        let is_server_known = self.server_ranges.iter().any(|range| range.kind == kind);
        let has_values = |range: &Range| {
            self.usable(range, Band::Upper, 0).chain(self.usable(range, Band::Lower, 0)).next().is_some()
        };
        self.selected_pool_name(kind).filter(|_| is_server_known && !self.ranges(kind).iter().any(has_values))
    }

    /// Whether the run may request a value. The value must be usable, and must not be taken, reserved or excluded.
    fn is_free(&self, value: Value) -> bool {
        !self.taken.contains(&value)
            && self.is_usable(value)
            && self.pools.reserved_for(value).is_none()
            && !self.is_excluded_by_port_range(value)
    }

    /// Whether a NodePortRange excludes the value from automatic allocation.
    fn is_excluded_by_port_range(&self, value: Value) -> bool {
        let Value::Port(port) = value else { return false };
        let mut specs = self.port_ranges.iter().map(|range| &range.spec);
        specs.any(|spec| {
            spec.role != Role::Dynamic && (spec.first_port..=spec.last_port).contains(&port.into())
        })
    }

    /// The free values of a band. `seed` chooses the first value, so that concurrent runs start at different values.
    pub(super) fn free(&self, kind: Kind, band: Band, seed: u32) -> impl Iterator<Item = Value> {
        let all = self.ranges(kind).into_iter().flat_map(move |range| self.usable(&range, band, seed));
        all.filter(|value| self.is_free(*value))
    }

    /// Aligned blocks of `size` free values in the upper band.
    pub(super) fn free_blocks(&self, kind: Kind, size: u8, seed: u32) -> impl Iterator<Item = Vec<Value>> {
        let size = u128::from(size);
        let firsts =
            self.free(kind, Band::Upper, seed).map(number).filter(move |first| first.is_multiple_of(size));
        firsts.filter_map(move |first| {
            (0..size).map(|index| value(kind, first + index).filter(|value| self.is_free(*value))).collect()
        })
    }

    /// Whether the run's Services have no free value of this kind left, as far as the run knows.
    pub(super) fn is_full(&self, kind: Kind) -> bool {
        self.free(kind, Band::Upper, 0).chain(self.free(kind, Band::Lower, 0)).next().is_none()
    }

    /// Describes the shortage, if fewer values are free than a run needs.
    pub(super) fn shortage(&self, kind: Kind) -> Option<String> {
        // Ranges may overlap.
        let mut seen = BTreeSet::new();
        let free = self.free(kind, Band::Upper, 0).chain(self.free(kind, Band::Lower, 0));
        let count = free.filter(|value| seen.insert(*value)).take(HEADROOM).count();
        let pool = self.selected_pool_name(kind).map_or_default(|pool| format!(" in ServicePool {pool}"));
        (count < HEADROOM).then(|| {
            format!(
                "fewer than {HEADROOM} {} are free{pool}, which is too few to test their allocation",
                kind.noun()
            )
        })
    }

    /// Whether automatic allocation may choose this value. The allocator uses a range's lower band only when the upper band runs out.
    pub(super) fn may_be_auto_allocated(&self, value: Value) -> bool {
        let is_running_out = |range: &Range| {
            self.usable(range, Band::Upper, 0).filter(|value| self.is_free(*value)).nth(HEADROOM).is_none()
        };
        let allows = |range: &Range| {
            range.band_contains(Band::Upper, value) || (range.contains(value) && is_running_out(range))
        };
        !self.is_excluded_by_port_range(value) && self.ranges(value.kind()).iter().any(allows)
    }
}
