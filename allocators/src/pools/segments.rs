//! A common interface for the address ranges and the node port ranges, so that pools can treat both alike.
//!
//! A value's *key* is the value as a number. The lower *band* is the first part of a range, which automatic allocation uses last. The upper
//! band is the rest.

use std::ops::Range;

use service_api::crds::Role;
use smallvec::SmallVec;

use super::{Key, Kind};
use crate::bands::Band;
use crate::free::FreeSet;
use crate::ip::AddressLedger;
use crate::pick::Interval;
use crate::plan::Allocations;
use crate::port::{NodePortRange, PortLedger};
use crate::prefix::{Family, number};
use crate::segments::Segments;
use crate::value::address_at;

/// Consecutive values in one band of the ranges: the first key, the exclusive end, and the set of the values that are allocated.
pub(super) type Segment<'a> = (Key, Key, &'a FreeSet);

/// Consecutive values that are counted together.
pub(super) struct Run<'a> {
    pub(super) band: Band,
    pub(super) keys: Range<Key>,
    /// The segment that contains `keys`.
    pub(super) segment: Segment<'a>,
    pub(super) is_usable: bool,
}

impl Run<'_> {
    pub(super) fn values(&self) -> Interval<'_> {
        Interval::new(self.segment.2, self.segment.0, self.keys.start, self.keys.end)
    }

    pub(super) fn is_allocated(&self, key: Key) -> bool {
        u64::try_from(key - self.segment.0).is_ok_and(|offset| self.segment.2.contains(offset))
    }
}

/// The keys of all addresses of a CIDR. The key of an address is its number minus one, so the all-zero address is left out.
pub(super) fn keys_of_cidr(cidr: ipnet::IpNet) -> Range<Key> {
    number(cidr.network()).saturating_sub(1)..number(cidr.broadcast())
}

pub(super) fn keys_of_ports(ports: NodePortRange) -> Range<Key> {
    Key::from(ports.first())..Key::from(ports.last()) + 1
}

/// The ranges from which values are chosen automatically.
pub(super) trait Ranges {
    fn segments_of(&self, kind: Kind) -> &Segments;

    /// The keys of each range that contains `key`. A CIDR includes its network and broadcast addresses.
    fn ranges_at(&self, kind: Kind, key: Key) -> SmallVec<Range<Key>, 2>;

    /// Each range that is not allocated automatically, with its role and the number of unallocated values that it withholds.
    fn withholding_ranges(&self, _kind: Kind) -> Vec<(&str, Role, u64)> {
        Vec::new()
    }

    /// Whether Services can have this kind of value. A ServiceCIDR can have an IP family that the cluster lacks.
    fn supports(&self, _kind: Kind) -> bool {
        true
    }

    /// The segments of one band.
    fn band_segments(&self, kind: Kind, band: Band) -> Vec<Segment<'_>> {
        self.segments_of(kind).in_band(band).collect()
    }

    /// The segments of both bands.
    fn all_segments(&self, kind: Kind) -> Vec<Segment<'_>> {
        [self.band_segments(kind, Band::Upper), self.band_segments(kind, Band::Lower)].concat()
    }
}

pub(super) fn family_of(kind: Kind) -> Family {
    if kind == Kind::V6 { Family::V6 } else { Family::V4 }
}

impl Ranges for AddressLedger {
    fn segments_of(&self, kind: Kind) -> &Segments {
        self.segments(family_of(kind))
    }

    fn ranges_at(&self, kind: Kind, key: Key) -> SmallVec<Range<Key>, 2> {
        let covering =
            address_at(family_of(kind), key).into_iter().flat_map(|address| self.covering(address));
        covering.filter(|(_, is_ready)| *is_ready).map(|(prefix, _)| keys_of_cidr(prefix.net())).collect()
    }
}

impl Ranges for PortLedger {
    fn withholding_ranges(&self, _kind: Kind) -> Vec<(&str, Role, u64)> {
        let limit = self.limit().unwrap_or(NodePortRange::ALL);
        let withheld = |ports: NodePortRange, role| match role {
            Role::Dynamic => None,
            Role::StaticOnly => Some(self.segments().count(keys_of_ports(ports)).1),
            Role::Excluded => {
                let (first, last) = (ports.first().max(limit.first()), ports.last().min(limit.last()));
                Some(u64::from(last.checked_sub(first)?) + 1)
            }
        };
        self.named_ranges()
            .filter_map(|(name, ports, role)| Some((name, role, withheld(ports, role)?)))
            .collect()
    }

    fn segments_of(&self, _kind: Kind) -> &Segments {
        self.segments()
    }

    fn ranges_at(&self, _kind: Kind, key: Key) -> SmallVec<Range<Key>, 2> {
        let limit = keys_of_ports(self.limit().unwrap_or(NodePortRange::ALL));
        self.named_ranges()
            .filter(|(.., role)| *role == Role::Dynamic)
            .map(|(_, ports, _)| keys_of_ports(ports))
            .map(|keys| keys.start.max(limit.start)..keys.end.min(limit.end))
            .filter(|keys| keys.contains(&key))
            .collect()
    }
}

impl Allocations {
    fn ranges_of(&self, kind: Kind) -> &dyn Ranges {
        if kind == Kind::Port { &self.ports } else { &self.addresses }
    }
}

impl Ranges for Allocations {
    fn withholding_ranges(&self, kind: Kind) -> Vec<(&str, Role, u64)> {
        self.ranges_of(kind).withholding_ranges(kind)
    }

    fn supports(&self, kind: Kind) -> bool {
        kind == Kind::Port || self.families.contains(family_of(kind))
    }

    fn segments_of(&self, kind: Kind) -> &Segments {
        self.ranges_of(kind).segments_of(kind)
    }

    fn ranges_at(&self, kind: Kind, key: Key) -> SmallVec<Range<Key>, 2> {
        self.ranges_of(kind).ranges_at(kind, key)
    }
}
