//! Inclusive ranges of addresses, in the notations that a pool's `addresses` field accepts.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

/// Unspecified, loopback, multicast, reserved, IPv4-mapped and IPv6 link-local addresses.
const UNUSABLE: [&str; 7] =
    ["0.0.0.0/8", "127.0.0.0/8", "224.0.0.0/3", "::/127", "::ffff:0:0/96", "fe80::/10", "ff00::/8"];

/// Consecutive addresses of one family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct AddressRange {
    /// The first address.
    pub first: IpAddr,
    /// The last address.
    pub last: IpAddr,
}

/// Why an entry of a pool is ignored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum RangeError {
    #[error("it is not a CIDR, an address, or a range written as first-last")]
    Syntax,
    #[error(
        "the first address must not be above the last address, and both addresses must be of one IP family"
    )]
    Order,
    #[error("the CIDR has bits set beyond its prefix length; write {0}, or write a range as first-last")]
    HostBits(IpNet),
    #[error("it overlaps {0}, which cannot be announced")]
    Unusable(&'static str),
}

impl AddressRange {
    /// Parses an entry of a pool. If `rejects_host_bits` is set, a CIDR such as `10.0.0.240/24` is an error, because its author usually
    /// meant a smaller range than the whole subnet.
    pub(super) fn parse(text: &str, rejects_host_bits: bool) -> Result<Self, RangeError> {
        let address = |text: &str| text.trim().parse::<IpAddr>().map_err(|_| RangeError::Syntax);
        let range = match (text.split_once('-'), text.trim().parse::<IpNet>()) {
            (Some((first, last)), _) => Self { first: address(first)?, last: address(last)? },
            (_, Ok(net)) if rejects_host_bits && net != net.trunc() => {
                return Err(RangeError::HostBits(net.trunc()));
            }
            (_, Ok(net)) => net.into(),
            (None, Err(_)) => IpNet::from(address(text)?).into(),
        };
        if range.first > range.last || range.first.is_ipv4() != range.last.is_ipv4() {
            return Err(RangeError::Order);
        }
        let overlaps = |net: &&str| net.parse::<IpNet>().is_ok_and(|net| range.overlaps(net.into()));
        UNUSABLE.into_iter().find(overlaps).map_or(Ok(range), |net| Err(RangeError::Unusable(net)))
    }

    /// Whether the range has this address.
    pub fn contains(self, address: IpAddr) -> bool {
        (self.first..=self.last).contains(&address)
    }

    /// Whether the ranges have an address in common.
    pub fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

impl From<IpNet> for AddressRange {
    fn from(net: IpNet) -> Self {
        Self { first: net.network(), last: net.broadcast() }
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last { self.first.fmt(f) } else { write!(f, "{}-{}", self.first, self.last) }
    }
}

/// Whether an IPv4 address ends in `.0` or `.255`, or an IPv6 address is the first of a /64. Most subnets cannot use such addresses.
pub(super) fn is_subnet_edge(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => matches!(address.octets()[3], 0 | 255),
        IpAddr::V6(address) => address.segments()[4..] == [0; 4],
    }
}
