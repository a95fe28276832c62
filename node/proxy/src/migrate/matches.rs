//! Reads the matches of a firewall's rule that can exclude a Service's traffic, from iptables' text or the kernel's instructions. No I/O.
//!
//! Any other match is left out, and so counts as matching.

use std::{iter::repeat_n, net::IpAddr};

use ipnet::IpNet;
use netlink_bindings::utils::find_attr;
use service_api::address::Family;
use service_netlink::{
    attributes::{Bytes, address_bytes, items, number, text},
    expressions::{DATA_VALUE, EXPR_DATA, EXPR_NAME, meta},
    message::family_number,
};

use crate::endpoint::Protocol;

#[derive(Debug, Clone, Copy)]
enum Field {
    Family,
    Protocol,
    Destination,
    Port,
    Interface,
    /// The bytes at this offset of the IP header.
    Header(u32),
}

/// Matches if a field lies in one of the inclusive ranges or, if negated, in none. Like the kernel, it compares byte by byte.
#[derive(Debug, Clone)]
pub(super) struct Match {
    field: Field,
    /// Applies to the field's first bytes.
    mask: Bytes,
    ranges: Vec<[Bytes; 2]>,
    is_negated: bool,
}

impl Match {
    /// Whether no packet to this destination matches, unless it arrives on an interface whose name has one of the `internal` prefixes.
    pub(super) fn excludes(&self, protocol: Protocol, ip: IpAddr, port: u16, internal: &[String]) -> bool {
        let value = match (self.field, Family::of(ip)) {
            (Field::Family, family) => Bytes::from([family_number(family)]),
            (Field::Protocol, _) | (Field::Header(9), Family::V4) | (Field::Header(6), Family::V6) => {
                Bytes::from([protocol.number()])
            }
            (Field::Destination, _) | (Field::Header(16), Family::V4) | (Field::Header(24), Family::V6) => {
                address_bytes(ip)
            }
            (Field::Port, _) => Bytes::from(port.to_be_bytes()),
            (Field::Header(_), _) => return false,
            (Field::Interface, _) => {
                let is_internal =
                    |name: &Bytes| internal.iter().any(|prefix| name.starts_with(prefix.as_bytes()));
                return !self.is_negated && self.ranges.iter().flatten().all(is_internal);
            }
        };
        let masked: Bytes =
            (0..).zip(value).map(|(index, byte)| byte & self.mask.get(index).unwrap_or(&0xff)).collect();
        let contains =
            |[first, last]: &[Bytes; 2]| Some((&first[..]..=&last[..]).contains(&masked.get(..first.len())?));
        self.ranges.iter().map(contains).try_fold(false, |found, next| Some(found | next?))
            == Some(self.is_negated)
    }

    /// The destination port, if only one matches.
    pub(super) fn only_port(&self) -> Option<u16> {
        let (Field::Port, [[first, last]], false) = (self.field, &self.ranges[..], self.is_negated) else {
            return None;
        };
        (first == last).then_some(u16::from_be_bytes(first[..].try_into().ok()?))
    }

    /// Reads the words of a rule of `iptables-save`, up to its target.
    pub(super) fn of_words(words: &[&str]) -> Vec<Self> {
        let read = |(index, [option, value]): (usize, &[&str; 2])| {
            let (field, ranges) = match *option {
                "-p" => {
                    let protocol = value.parse().ok().and_then(Protocol::by_number);
                    let protocol = protocol.or_else(|| Protocol::parse(Some(&value.to_uppercase())));
                    (Field::Protocol, Vec::from_iter(protocol.map(|protocol| only(&[protocol.number()]))))
                }
                "-d" => {
                    let net: IpNet = value.parse().ok()?;
                    (Field::Destination, vec![[net.network(), net.broadcast()].map(address_bytes)])
                }
                "-i" => {
                    let name = value.strip_suffix('+').map_or_else(|| format!("{value}\0"), str::to_owned);
                    (Field::Interface, vec![only(name.as_bytes())])
                }
                "--dport" | "--dports" => {
                    let ranges =
                        value.split(',').map(|range| range.split_once(':').unwrap_or((range, range)));
                    let ranges =
                        ranges.map(|(first, last)| Some(ports(first.parse().ok()?, last.parse().ok()?)));
                    (Field::Port, ranges.collect::<Option<_>>()?)
                }
                _ => return None,
            };
            Some(Self { field, mask: Bytes::new(), ranges, is_negated: words[..index].ends_with(&["!"]) })
        };
        words.array_windows().enumerate().filter_map(read).collect()
    }

    /// Reads a rule's instructions. The numbers of their attributes and values are those of `linux/netfilter/nf_tables.h`.
    pub(super) fn of_expressions(expressions: &[u8]) -> Vec<Self> {
        // The field that the previous instructions have loaded, and its mask.
        let (mut matches, mut loaded) = (Vec::new(), None);
        for expression in items(expressions) {
            let data = find_attr(expression, EXPR_DATA).unwrap_or_default();
            let value = |attribute| find_attr(find_attr(data, attribute)?, DATA_VALUE).map(Bytes::from);
            let name = text(expression, EXPR_NAME).unwrap_or_default();
            let field = match (name, number(data, 2), number(data, 3)) {
                ("meta", Some(meta::NFPROTO), _) => Some(Field::Family),
                ("meta", Some(meta::L4PROTO), _) => Some(Field::Protocol),
                ("meta", Some(meta::IIFNAME), _) => Some(Field::Interface),
                ("payload", Some(1), Some(offset)) => Some(Field::Header(offset)),
                ("payload", Some(2), Some(2)) => Some(Field::Port),
                ("bitwise", ..) => {
                    let only_masks = value(5).is_some_and(|xor| xor.iter().all(|byte| *byte == 0));
                    let field = loaded.filter(|(_, mask): &(_, Bytes)| only_masks && mask.is_empty());
                    loaded = field.map(|(field, _)| field).zip(value(4));
                    continue;
                }
                ("cmp" | "range", Some(operator), _) => {
                    matches.extend(loaded.clone().zip(value(3)).map(|((field, mask), first)| {
                        let all = |byte| repeat_n(byte, first.len()).collect();
                        // The operators are ==, !=, <, <=, > and >=.
                        let range = match operator {
                            0 | 1 => [first.clone(), value(4).unwrap_or_else(|| first.clone())],
                            3 | 4 => [all(0), first.clone()],
                            _ => [first.clone(), all(0xff)],
                        };
                        Self { field, mask, ranges: vec![range], is_negated: matches!(operator, 1 | 2 | 4) }
                    }));
                    continue;
                }
                ("match", ..) => {
                    matches.extend(Self::of_extension(data));
                    None
                }
                _ => None,
            };
            loaded = field.map(|field| (field, Bytes::new()));
        }
        matches
    }

    /// Reads the destination ports of iptables' `struct xt_tcp`, `xt_udp` or `xt_multiport_v1`.
    fn of_extension(data: &[u8]) -> Option<Self> {
        let info = find_attr(data, 3)?;
        let port = |index: usize| info.as_chunks().0.get(index).copied().map(u16::from_ne_bytes);
        let (ranges, is_negated) = match (text(data, 1)?, number(data, 2)?, info) {
            ("tcp", 0, _) => (vec![ports(port(2)?, port(3)?)], info.get(11)? & 2 != 0),
            ("udp", 0, _) => (vec![ports(port(2)?, port(3)?)], info.get(8)? & 2 != 0),
            // A port with a flag starts a range that ends with the next port.
            ("multiport", 1, [1, count, ..]) => {
                let range = |index| {
                    Some(ports(port(1 + index)?, port(1 + index + usize::from(*info.get(32 + index)?))?))
                };
                ((0..usize::from(*count)).map(range).collect::<Option<_>>()?, *info.get(47)? != 0)
            }
            _ => return None,
        };
        Some(Self { field: Field::Port, mask: Bytes::new(), ranges, is_negated })
    }
}

fn only(value: &[u8]) -> [Bytes; 2] {
    [value.into(), value.into()]
}

fn ports(first: u16, last: u16) -> [Bytes; 2] {
    [first, last].map(|port| Bytes::from(port.to_be_bytes()))
}
