//! Parses the Service CIDRs on the command line. Node port ranges are parsed by the allocators' own type.

use std::str::FromStr;

use ipnet::IpNet;

/// The minimum prefix length of an IPv6 range. It is the same as in kube-apiserver, because an allocator counts with 64 bits.
const SHORTEST_IPV6_PREFIX: u8 = 64;

/// The length of the prefix `::ffff:0:0/96`, which contains the IPv4-mapped addresses.
const MAPPED_PREFIX: u8 = 96;

/// Why a Service IP range is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RangeError {
    /// The text is not a valid CIDR.
    #[error("{0:?} is not a valid CIDR such as 10.96.0.0/12")]
    NoCidr(String),
    /// The CIDR has host bits set.
    #[error("{0} has host bits set: did you mean {1}?")]
    HostBits(IpNet, IpNet),
    /// The range consists of IPv4-mapped IPv6 addresses, to which no client would send packets.
    #[error("{0} is an IPv4-mapped IPv6 range: write the range in IPv4, without ::ffff:")]
    Mapped(IpNet),
    /// The IPv6 range is too large.
    #[error("{0} is too large: an IPv6 range must be /{SHORTEST_IPV6_PREFIX} or longer")]
    TooLarge(IpNet),
    /// The range has no usable address.
    #[error("{0} is too small: it has no usable addresses")]
    TooSmall(IpNet),
    /// There are more than two ranges.
    #[error("{0} ranges were given; expected one, or one per IP family")]
    Count(usize),
    /// Both ranges have the same IP family.
    #[error("{0} and {1} have the same IP family; dual stack needs one range per family")]
    SameFamily(IpNet, IpNet),
}

/// The ranges of the default ServiceCIDR: a single range, or one for each IP family with the primary family first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServiceRanges(Vec<IpNet>);

impl ServiceRanges {
    /// The ranges, primary first.
    pub(crate) fn as_slice(&self) -> &[IpNet] {
        &self.0
    }
}

impl FromStr for ServiceRanges {
    type Err = RangeError;

    fn from_str(text: &str) -> Result<Self, RangeError> {
        let ranges = text.split(',').map(|part| cidr(part.trim())).collect::<Result<Vec<_>, _>>()?;
        match ranges.as_slice() {
            [first, second] if first.addr().is_ipv4() == second.addr().is_ipv4() => {
                Err(RangeError::SameFamily(*first, *second))
            }
            [_] | [_, _] => Ok(Self(ranges)),
            _ => Err(RangeError::Count(ranges.len())),
        }
    }
}

fn cidr(text: &str) -> Result<IpNet, RangeError> {
    let range: IpNet = text.parse().map_err(|_| RangeError::NoCidr(text.to_owned()))?;
    if range.addr() != range.network() {
        return Err(RangeError::HostBits(range, range.trunc()));
    }
    if let IpNet::V6(v6) = &range
        && v6.addr().to_ipv4_mapped().is_some()
        && v6.prefix_len() >= MAPPED_PREFIX
    {
        return Err(RangeError::Mapped(range));
    }
    if range.addr().is_ipv6() && range.prefix_len() < SHORTEST_IPV6_PREFIX {
        return Err(RangeError::TooLarge(range));
    }
    // At least one address must remain after excluding the network address and, in IPv4, the broadcast address.
    let first_unusable_prefix_len = if range.addr().is_ipv4() { 31 } else { 128 };
    if range.prefix_len() >= first_unusable_prefix_len {
        return Err(RangeError::TooSmall(range));
    }
    Ok(range)
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case("10.96.0.0/12")]
    #[case("10.96.0.0/30")]
    #[case("fd00:10:96::/112")]
    #[case("fd00:10:96::/64")]
    #[case("fd00::/127")]
    #[case("10.96.0.0/12,fd00:10:96::/112")]
    #[case("fd00:10:96::/112,10.96.0.0/12")]
    fn valid_ranges_round_trip(#[case] text: &str) {
        let ranges: Vec<_> = text.parse::<ServiceRanges>().unwrap().0.iter().map(IpNet::to_string).collect();
        assert_eq!(ranges.join(","), text);
    }

    #[rstest]
    #[case("10.96.0.0/33", "\"10.96.0.0/33\" is not a valid CIDR such as 10.96.0.0/12")]
    #[case("10.96.0.0", "\"10.96.0.0\" is not a valid CIDR such as 10.96.0.0/12")]
    #[case("", "\"\" is not a valid CIDR such as 10.96.0.0/12")]
    #[case("10.96.0.0/12,", "\"\" is not a valid CIDR such as 10.96.0.0/12")]
    #[case("10.97.0.0/12", "10.97.0.0/12 has host bits set: did you mean 10.96.0.0/12?")]
    #[case("fd00::/48", "fd00::/48 is too large: an IPv6 range must be /64 or longer")]
    #[case(
        "::ffff:10.0.0.0/120",
        "::ffff:10.0.0.0/120 is an IPv4-mapped IPv6 range: write the range in IPv4, without ::ffff:"
    )]
    #[case("10.96.0.0/31", "10.96.0.0/31 is too small: it has no usable addresses")]
    #[case("10.96.0.1/32", "10.96.0.1/32 is too small: it has no usable addresses")]
    #[case("fd00::1/128", "fd00::1/128 is too small: it has no usable addresses")]
    #[case(
        "10.0.0.0/16,10.1.0.0/16",
        "10.0.0.0/16 and 10.1.0.0/16 have the same IP family; dual stack needs one range per family"
    )]
    #[case("10.0.0.0/16,fd00::/64,fd01::/64", "3 ranges were given; expected one, or one per IP family")]
    fn invalid_ranges_are_rejected_with_a_reason(#[case] text: &str, #[case] message: &str) {
        assert_eq!(text.parse::<ServiceRanges>().unwrap_err().to_string(), message);
    }
}
