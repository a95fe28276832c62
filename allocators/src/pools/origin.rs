//! The range or pool that a value comes from, and its band there.

use std::fmt;
use std::net::IpAddr;

use service_api::crds::Role;

use super::{Key, Kind, Open, Pools, Value};
use crate::bands::address_band;
use crate::plan::Allocations;
use crate::port::{NodePortRange, PortLedger};
use crate::prefix::ServicePrefix;

/// One of the two bands of a range or pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Band {
    /// Used only when the upper band is full.
    Lower,
    /// Used first.
    Upper,
}

impl fmt::Display for Band {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Lower { "lower" } else { "upper" })
    }
}

/// A range or pool that values are allocated from.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scope {
    /// A range of a ServiceCIDR.
    Cidr(ServicePrefix),
    /// A range of node ports that are chosen automatically.
    Ports(NodePortRange),
    /// A range of node ports that are allocated only on request.
    StaticPorts(NodePortRange),
    /// The ServicePool of this name.
    Pool(String),
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cidr(prefix) => prefix.fmt(f),
            Self::Ports(range) => range.fmt(f),
            Self::StaticPorts(range) => write!(f, "the StaticOnly range {range}"),
            Self::Pool(name) => write!(f, "ServicePool {name}"),
        }
    }
}

/// Where a value comes from, displayed like `the upper band of 30000-32767` or `the lower band of ServicePool gold`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Origin {
    /// The range or pool.
    pub scope: Scope,
    /// The band, or `None` if the range or pool has no lower band.
    pub band: Option<Band>,
}

impl Origin {
    /// The origin of a value without regard to pools, or `None` if it is excluded or outside the ranges.
    ///
    /// Where ranges overlap, a value in the lower band of any of them counts as lower, so that range is named. Otherwise the
    /// smallest range is named.
    pub fn in_ranges(allocations: &Allocations, value: Value) -> Option<Self> {
        match value {
            Value::Address(address) => Self::of_address(allocations, address),
            Value::Port(port) => Self::of_port(&allocations.ports, port),
        }
    }

    /// The pool that contains a value, and the value's band there.
    pub fn in_pool(pools: &Pools, value: Value) -> Option<Self> {
        let (kind, key) = value.locate();
        let parts = pools.parts.get(&kind)?;
        let id = parts.pool_of(key)?;
        Some(Self { scope: Scope::Pool(pools.name(id).to_owned()), band: parts.band_of(id, key) })
    }

    fn of_address(allocations: &Allocations, address: IpAddr) -> Option<Self> {
        let containing = allocations.addresses.usage().filter_map(|range| {
            let is_lower = range.prefix.offset(address)? < address_band(range.prefix.size());
            Some((range.ready, is_lower, range.prefix))
        });
        let (_, is_lower, prefix) = containing
            .max_by_key(|(is_ready, is_lower, prefix)| (*is_ready, *is_lower, prefix.net().prefix_len()))?;
        let band = if is_lower { Band::Lower } else { Band::Upper };
        Some(Self { scope: Scope::Cidr(prefix), band: (address_band(prefix.size()) > 0).then_some(band) })
    }

    fn of_port(ports: &PortLedger, port: u16) -> Option<Self> {
        ports.check_range(port.into()).ok()?;
        let is_lower = ports
            .open(Kind::Port, false)
            .iter()
            .any(|(start, end, _)| (*start..*end).contains(&Key::from(port)));
        let containing = ports.named_ranges().filter(|(_, range, _)| range.contains(port));
        let containing = containing.filter_map(|(name, range, role)| {
            let [(used, free), _] = ports.fill(name)?;
            Some((role, used + free, range))
        });
        let (role, lower_size, range) = containing.max_by_key(|(role, lower_size, range)| {
            (*role, u64::from(port - range.first()) < *lower_size, std::cmp::Reverse(range.size()))
        })?;
        if role == Role::StaticOnly {
            return Some(Self { scope: Scope::StaticPorts(range), band: None });
        }
        let band = if is_lower { Some(Band::Lower) } else { (lower_size > 0).then_some(Band::Upper) };
        Some(Self { scope: Scope::Ports(range), band })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.band {
            Some(band) => write!(f, "the {band} band of {}", self.scope),
            None => self.scope.fmt(f),
        }
    }
}
