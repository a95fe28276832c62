//! Types that let the same code handle cluster IPs and node ports.

use std::net::IpAddr;

use crate::prefix::{self, Family, number};

/// Whole seconds: a time since 1970, or a duration.
pub type Seconds = i64;

/// The kind of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    /// IPv4 addresses.
    V4,
    /// IPv6 addresses.
    V6,
    /// Node ports.
    Port,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 3] = [Self::V4, Self::V6, Self::Port];

    /// `ipv4`, `ipv6` or `nodePorts`.
    pub fn name(self) -> &'static str {
        match self {
            Self::V4 => "ipv4",
            Self::V6 => "ipv6",
            Self::Port => "nodePorts",
        }
    }

    /// The plural for messages, such as `IPv4 addresses`.
    pub fn noun(self) -> &'static str {
        match self {
            Self::V4 => "IPv4 addresses",
            Self::V6 => "IPv6 addresses",
            Self::Port => "node ports",
        }
    }

    /// The kind of the addresses of a family.
    pub fn of(family: Family) -> Self {
        match family {
            Family::V4 => Self::V4,
            Family::V6 => Self::V6,
        }
    }
}

/// An address or a node port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Value {
    /// A cluster IP.
    Address(IpAddr),
    /// A node port.
    Port(u16),
}

impl std::fmt::Display for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Port(port) => port.fmt(f),
        }
    }
}

/// A value as a number, so that addresses and ports can share their data structures.
///
/// The key of a port is its number. The key of an address is its number minus one, so that the exclusive end of the last IPv6
/// range still fits in a `u128`. The all-zero address, which is never usable, wraps around to the largest key.
pub(crate) type Key = u128;

pub(crate) fn address_key(address: IpAddr) -> Key {
    number(address).wrapping_sub(1)
}

/// The address that has this key, or `None` if the key is too large for `family`.
pub(crate) fn address_at(family: Family, key: Key) -> Option<IpAddr> {
    prefix::address(family, key.wrapping_add(1))
}

impl Value {
    /// Parses an address or a port number. Returns `None` for any other text.
    pub fn parse(text: &str) -> Option<Self> {
        text.parse().map(Self::Address).or_else(|_| text.parse().map(Self::Port)).ok()
    }

    /// The kind of this value.
    pub fn kind(self) -> Kind {
        self.kind_and_key().0
    }

    /// The kind and the key of this value.
    pub(crate) fn kind_and_key(self) -> (Kind, Key) {
        match self {
            Self::Address(address) => (Kind::of(Family::of(address)), address_key(address)),
            Self::Port(port) => (Kind::Port, Key::from(port)),
        }
    }

    /// The inverse of [`Self::kind_and_key`].
    pub(crate) fn from_key(kind: Kind, key: Key) -> Option<Self> {
        match kind {
            Kind::V4 => address_at(Family::V4, key).map(Self::Address),
            Kind::V6 => address_at(Family::V6, key).map(Self::Address),
            Kind::Port => u16::try_from(key).ok().map(Self::Port),
        }
    }
}
