//! The ServiceCIDR ranges and the allocated addresses of one IP family.
//!
//! This module decides which band an address is in, and whether it may be allocated. [`Segments`] stores the addresses and
//! chooses among them. The lower *band* is the first part of a range, which automatic allocation uses last, and the upper band is the rest.
//! A *key* is an address as a number. [`Mode::Dynamic`] marks the addresses that may be chosen automatically.

use std::net::IpAddr;

use rand::Rng;

use super::{RangeState, RangeUsage};
use crate::bands::{Band, Bands, address_band};
use crate::error::AddressError;
use crate::prefix::{Family, ServicePrefix};
use crate::segments::{Mode, Segments};
use crate::value::{Key, address_at, address_key};

/// One CIDR of one ServiceCIDR.
#[derive(Debug, Clone)]
pub(super) struct ServiceRange {
    /// The name of the ServiceCIDR.
    pub(super) name: String,
    pub(super) prefix: ServicePrefix,
    pub(super) state: RangeState,
    /// The usable addresses.
    bands: Bands,
}

impl ServiceRange {
    fn new(name: &str, prefix: ServicePrefix, state: RangeState) -> Self {
        // The first usable address is the one after the network address.
        let first = address_key(prefix.base()).wrapping_add(1);
        let bands = Bands::new(first, prefix.usable(), address_band(prefix.size()));
        Self { name: name.to_owned(), prefix, state, bands }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.state == RangeState::Ready
    }
}

/// The ranges and the allocated addresses of one IP family.
#[derive(Debug, Clone)]
pub(super) struct AddressSpace {
    family: Family,
    /// In the order in which they were added.
    ranges: Vec<ServiceRange>,
    segments: Segments,
}

impl AddressSpace {
    pub(super) fn new(family: Family) -> Self {
        Self { family, ranges: Vec::new(), segments: Segments::default() }
    }

    pub(super) fn ranges(&self) -> &[ServiceRange] {
        &self.ranges
    }

    pub(super) fn segments(&self) -> &Segments {
        &self.segments
    }

    /// Replaces the ranges of the ServiceCIDR `name` with the entries of `prefixes` that belong to this IP family.
    pub(super) fn set_ranges(&mut self, name: &str, prefixes: &[ServicePrefix], state: RangeState) {
        let count = self.ranges.len();
        self.ranges.retain(|range| range.name != name || prefixes.contains(&range.prefix));
        let mut changed = self.ranges.len() != count;

        for &prefix in prefixes.iter().filter(|prefix| prefix.family() == self.family) {
            let existing = self.ranges.iter_mut().find(|range| range.name == name && range.prefix == prefix);
            match existing {
                Some(range) if range.state == state => continue,
                Some(range) => range.state = state,
                None => self.ranges.push(ServiceRange::new(name, prefix, state)),
            }
            changed = true;
        }

        if changed {
            let boundaries = self.ranges.iter().flat_map(|range| range.bands.boundaries());
            self.segments.rebuild(boundaries, |key| mode_at(&self.ranges, key));
        }
    }

    pub(super) fn choose(&self, rng: &mut impl Rng) -> Option<IpAddr> {
        address_at(self.family, self.segments.choose::<Key>(&[], rng)?)
    }

    /// Checks that a Service may request `address`.
    pub(super) fn check(&self, address: IpAddr) -> Result<(), AddressError> {
        if self.is_usable(address) {
            return if self.contains(address) { Err(AddressError::Allocated) } else { Ok(()) };
        }
        // The address may be the network or broadcast address of a range. The error names that range only if the family has several
        // distinct CIDRs.
        if self.has_several_cidrs()
            && let Some(prefix) = self.smallest_ready_range(address)
            && let (Some(first), Some(last)) = (prefix.first(), prefix.last())
        {
            return Err(AddressError::NotUsable { prefix, first, last });
        }
        Err(AddressError::MismatchedNetwork)
    }

    fn has_several_cidrs(&self) -> bool {
        self.ranges.windows(2).any(|pair| pair[0].prefix != pair[1].prefix)
    }

    /// The smallest ready range whose CIDR covers `address`.
    fn smallest_ready_range(&self, address: IpAddr) -> Option<ServicePrefix> {
        self.ready_prefixes()
            .filter(|prefix| prefix.covers(address))
            .max_by_key(|prefix| prefix.net().prefix_len())
    }

    /// The CIDRs of the ready ranges, in the order in which they were added.
    pub(super) fn ready_prefixes(&self) -> impl Iterator<Item = ServicePrefix> + '_ {
        self.ranges.iter().filter(|range| range.is_ready()).map(|range| range.prefix)
    }

    /// Whether `address` is a usable address of a ready range.
    pub(super) fn is_usable(&self, address: IpAddr) -> bool {
        matches!(self.segments.mode(address_key(address)), Some(Mode::Dynamic(_)))
    }

    /// Whether `address` is a usable address of a range in any state.
    pub(super) fn is_in_range(&self, address: IpAddr) -> bool {
        self.segments.mode(address_key(address)).is_some()
    }

    /// See [`super::AddressLedger::range_of`].
    pub(super) fn range_of(&self, address: IpAddr) -> Option<(ServicePrefix, Option<Band>)> {
        let key = address_key(address);
        let containing = self.ranges.iter().filter(|range| range.bands.all().contains(&key));
        let range = containing.min_by_key(|range| {
            (!range.is_ready(), range.bands.upper().contains(&key), range.prefix.size())
        })?;
        Some((range.prefix, range.bands.reported_band(key)))
    }

    /// All allocated addresses, starting with the addresses inside the ranges.
    pub(super) fn iter(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.segments.allocated().filter_map(|key| address_at(self.family, key))
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        self.segments.contains(address_key(address))
    }

    pub(super) fn insert(&mut self, address: IpAddr) -> bool {
        self.segments.insert(address_key(address))
    }

    pub(super) fn remove(&mut self, address: IpAddr) -> bool {
        self.segments.remove(address_key(address))
    }

    /// The numbers of allocated and free addresses in `range`.
    pub(super) fn count(&self, range: &ServiceRange) -> (u64, u64) {
        self.segments.count(range.bands.all())
    }

    /// The `(allocated, free)` address counts of the range `prefix`: first for its lower band, and then for its upper band.
    pub(super) fn count_by_band(&self, prefix: ServicePrefix) -> Option<[(u64, u64); 2]> {
        let range = self.ranges.iter().find(|range| range.prefix == prefix)?;
        Some(self.segments.count_by_band(range.bands))
    }

    /// The usage of each distinct CIDR. Several ServiceCIDRs may have the same CIDR.
    pub(super) fn usage(&self) -> impl Iterator<Item = RangeUsage> + '_ {
        self.ranges.iter().enumerate().filter_map(|(index, range)| {
            if self.ranges[..index].iter().any(|earlier| earlier.prefix == range.prefix) {
                return None;
            }
            let ready = self.ready_prefixes().any(|prefix| prefix == range.prefix);
            let (allocated, available) = self.count(range);
            Some(RangeUsage { prefix: range.prefix, ready, allocated, available })
        })
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.segments.heap_bytes()
            + self.ranges.capacity() * size_of::<ServiceRange>()
            + self.ranges.iter().map(|range| range.name.capacity()).sum::<usize>()
    }
}

/// How the address with this key may be allocated, or `None` if no range has it as a usable address.
///
/// If ready ranges overlap, an address can be in the lower band of one range and in the upper band of another. It then counts as a
/// lower-band address, so that automatic allocation still uses it last.
fn mode_at(ranges: &[ServiceRange], key: Key) -> Option<Mode> {
    let mut mode = None;
    for range in ranges {
        match range.bands.band_of(key) {
            Some(Band::Lower) if range.is_ready() => return Some(Mode::Dynamic(Band::Lower)),
            Some(Band::Upper) if range.is_ready() => mode = Some(Mode::Dynamic(Band::Upper)),
            Some(_) => mode = mode.or(Some(Mode::NotReady)),
            None => {}
        }
    }
    mode
}
