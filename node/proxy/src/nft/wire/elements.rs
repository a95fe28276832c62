//! Encodes the elements of sets and maps as bytes: keys, endpoints and ranges.

use std::net::IpAddr;

use ipnet::IpNet;
use service_api::address::Family;
use service_netlink::{
    attributes::{Bytes, address_bytes},
    expressions::RawVerdict,
};

use super::super::model::{Container, Element, Key, KeyShape, Verdict};
use crate::{
    endpoint::{EndpointAddress, Protocol},
    names::Name,
};

const WORD: usize = 4;

/// An element in the kernel's representation.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RawElement {
    /// The element's key.
    pub(crate) key: Bytes,
    /// Whether the element marks the exclusive end of a range.
    pub(crate) is_range_end: bool,
    /// The value, in a map of values.
    pub(crate) data: Option<Bytes>,
    /// The verdict, in a verdict map.
    pub(crate) map_verdict: Option<RawVerdict>,
    /// The element's comment.
    pub(crate) comment: Option<Name>,
}

fn pad_to_word(bytes: &mut Bytes) {
    bytes.resize(bytes.len().next_multiple_of(WORD), 0);
}

/// Encodes an endpoint as the value of a map. The address and the port are each padded to whole words.
pub(crate) fn endpoint_bytes(endpoint: EndpointAddress) -> Bytes {
    let mut bytes = address_bytes(endpoint.ip);
    bytes.extend(endpoint.port.to_be_bytes());
    pad_to_word(&mut bytes);
    bytes
}

/// The inverse of [`endpoint_bytes`].
pub(crate) fn endpoint_of(bytes: &[u8]) -> Option<EndpointAddress> {
    let (address, &[high, low, _, _]) = bytes.split_last_chunk::<WORD>()?;
    let ip = <[u8; 4]>::try_from(address)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(address).map(IpAddr::from));
    Some(EndpointAddress { ip: ip.ok()?, port: u16::from_be_bytes([high, low]) })
}

/// Encodes a number as the key of a map, in host byte order.
pub(crate) fn index_key(index: u32) -> Bytes {
    index.to_ne_bytes()[..].into()
}

/// The key of an element of a container.
pub(crate) fn raw_key(key: Key) -> Bytes {
    let mut bytes = Bytes::new();
    let (ips, port): (&[IpAddr], Option<(Protocol, u16)>) = match &key {
        Key::Address(ip) => (&[*ip], None),
        Key::AddressAndPort(ip, protocol, port) => (&[*ip], Some((*protocol, *port))),
        Key::Port(protocol, port) => (&[], Some((*protocol, *port))),
        Key::Connection(ip, protocol, port) => (&[*ip, *ip], Some((*protocol, *port))),
    };
    for ip in ips {
        bytes.extend(address_bytes(*ip));
    }
    if let Some((protocol, port)) = port {
        bytes.push(protocol.number());
        pad_to_word(&mut bytes);
        bytes.extend(port.to_be_bytes());
        pad_to_word(&mut bytes);
    }
    bytes
}

/// The inverse of [`raw_key`]. `None` for a key that the proxy never writes.
pub(crate) fn key_of(container: Container, bytes: &[u8], family: Family) -> Option<Key> {
    let length = if family == Family::V4 { 4 } else { 16 };
    let address = |bytes: &[u8]| -> Option<IpAddr> {
        match family {
            Family::V4 => Some(IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?)),
            Family::V6 => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?)),
        }
    };
    let port = |bytes: &[u8]| -> Option<(Protocol, u16)> {
        let [protocol, _, _, _, high, low, ..] = bytes else { return None };
        Some((Protocol::by_number(*protocol)?, u16::from_be_bytes([*high, *low])))
    };
    let key = match container.shape() {
        KeyShape::Address => Key::Address(address(bytes)?),
        KeyShape::AddressAndPort => {
            let (protocol, number) = port(bytes.get(length..)?)?;
            Key::AddressAndPort(address(bytes.get(..length)?)?, protocol, number)
        }
        KeyShape::Port => {
            let (protocol, number) = port(bytes)?;
            Key::Port(protocol, number)
        }
        KeyShape::Connection => {
            let (protocol, number) = port(bytes.get(2 * length..)?)?;
            Key::Connection(address(bytes.get(..length)?)?, protocol, number)
        }
    };
    (*raw_key(key) == *bytes).then_some(key)
}

/// Converts an element of a container to the kernel's representation.
pub(crate) fn raw_element(element: &Element) -> RawElement {
    let map_verdict = element.verdict.as_ref().map(|verdict| match verdict {
        Verdict::Drop => RawVerdict::Drop,
        Verdict::Goto(chain) => RawVerdict::Goto(chain.clone()),
    });
    RawElement {
        key: raw_key(element.key),
        is_range_end: false,
        data: None,
        map_verdict,
        comment: element.comment.clone(),
    }
}

/// Encodes networks as ranges, with one element at the start of each range and one just after its end.
///
/// Ranges that overlap or touch are merged. As in the `nft` tool, the list begins with an end marker at zero unless a range starts there.
pub(crate) fn intervals(nets: &[IpNet]) -> Vec<RawElement> {
    // Each tuple has the first address, the address after the last (`None` at the end of the address space), and whether it is IPv4.
    let mut ranges: Vec<(u128, Option<u128>, bool)> = nets
        .iter()
        .map(|net| {
            let (first, last, max_address) = match (net.network(), net.broadcast()) {
                (IpAddr::V4(first), IpAddr::V4(last)) => {
                    (u32::from(first).into(), u32::from(last).into(), u32::MAX.into())
                }
                (first, last) => (address_as_u128(first), address_as_u128(last), u128::MAX),
            };
            (first, (last != max_address).then(|| last + 1), net.addr().is_ipv4())
        })
        .collect();
    ranges.sort_unstable();
    let mut merged: Vec<(u128, Option<u128>, bool)> = Vec::new();
    for (first, after, v4) in ranges {
        match merged.last_mut() {
            Some((_, end, _)) if end.is_none_or(|end| first <= end) => {
                *end = end.and_then(|end| after.map(|after| after.max(end)));
            }
            _ => merged.push((first, after, v4)),
        }
    }
    let mut elements = Vec::with_capacity(merged.len() * 2 + 1);
    let range_bound = |at: u128, v4: bool, is_range_end: bool| RawElement {
        key: bound_bytes(at, v4),
        is_range_end,
        ..RawElement::default()
    };
    if let Some((first, _, v4)) = merged.first()
        && *first != 0
    {
        elements.push(range_bound(0, *v4, true));
    }
    for (first, after, v4) in merged {
        elements.push(range_bound(first, v4, false));
        elements.extend(after.map(|after| range_bound(after, v4, true)));
    }
    elements
}

fn address_as_u128(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => u32::from(ip).into(),
        IpAddr::V6(ip) => ip.into(),
    }
}

fn bound_bytes(at: u128, v4: bool) -> Bytes {
    let bytes = at.to_be_bytes();
    if v4 { bytes[12..].into() } else { bytes[..].into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_merges_adjacent_ranges_and_uses_exclusive_ends() {
        let nets: Vec<IpNet> =
            ["10.1.0.0/16", "10.0.0.0/16", "192.168.1.1/32", "10.0.1.0/24", "255.255.255.255/32"]
                .iter()
                .map(|text| text.parse().unwrap())
                .collect();
        let shown: Vec<_> = intervals(&nets)
            .iter()
            .map(|raw| {
                format!(
                    "{}{}",
                    if raw.is_range_end { "]" } else { "[" },
                    raw.key.iter().map(ToString::to_string).collect::<Vec<_>>().join(".")
                )
            })
            .collect();
        assert_eq!(
            shown,
            ["]0.0.0.0", "[10.0.0.0", "]10.2.0.0", "[192.168.1.1", "]192.168.1.2", "[255.255.255.255"]
        );
    }
}
