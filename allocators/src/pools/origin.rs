//! The range or pool that a value comes from, and the value's band in that range or pool.
//!
//! The lower *band* is the first part of a range or pool, which automatic allocation uses last. The upper band is the rest.

use std::fmt;

use service_api::crds::Role;

use super::{Band, Pools, Value};
use crate::plan::Allocations;
use crate::port::NodePortRange;
use crate::prefix::ServicePrefix;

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
    /// The origin of a value without regard to pools, or `None` if the value is excluded or outside the ranges.
    ///
    /// Where ranges overlap, a range that has the value in its lower band is preferred. Otherwise the origin is the smallest range.
    pub fn in_ranges(allocations: &Allocations, value: Value) -> Option<Self> {
        let (scope, band) = match value {
            Value::Address(address) => {
                let (prefix, band) = allocations.addresses.range_of(address)?;
                (Scope::Cidr(prefix), band)
            }
            Value::Port(port) => match allocations.ports.range_of(port)? {
                (range, Role::StaticOnly, band) => (Scope::StaticPorts(range), band),
                (range, _, band) => (Scope::Ports(range), band),
            },
        };
        Some(Self { scope, band })
    }

    /// The pool that contains a value, and the value's band in that pool. The bands of a pool that is wider than the ranges of
    /// `allocations` depend on those ranges.
    pub fn in_pool(pools: &Pools, allocations: &Allocations, value: Value) -> Option<Self> {
        let (kind, key) = value.kind_and_key();
        let parts = pools.parts.get(&kind)?;
        let id = pools.pool_at(kind, key)?;
        let band = match parts.band_of(key, allocations) {
            Some(band) => parts.has_lower_band(id, allocations).then_some(band),
            // A `StaticOnly` range counts as a lower band, because both are left for requests.
            None => Self::in_ranges(allocations, value).and_then(|Self { scope, band }| {
                band.or(matches!(scope, Scope::StaticPorts(_)).then_some(Band::Lower))
            }),
        };
        Some(Self { scope: Scope::Pool(pools.name(id).to_owned()), band })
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
