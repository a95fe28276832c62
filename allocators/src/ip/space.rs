//! The ServiceCIDR ranges and the allocated addresses of one IP family.
//!
//! This module decides which band an address is in, and whether it may be allocated. [`Segments`] stores the addresses and
//! chooses among them. The lower *band* is the first part of a range, which automatic allocation uses last, and the upper band is the rest.
//! A *key* is an address as a number. [`Mode::Dynamic`] marks the addresses that may be chosen automatically.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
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
}

/// The new content of a ServiceCIDR.
pub(super) struct Update<'a> {
    pub(super) name: &'a str,
    pub(super) prefixes: Vec<ServicePrefix>,
    pub(super) state: RangeState,
}

/// The usable addresses of a range.
pub(crate) fn bands_of(prefix: ServicePrefix) -> Bands {
    // The first usable address is the one after the network address.
    let first = address_key(prefix.base()).wrapping_add(1);
    Bands::new(first, prefix.usable(), address_band(prefix.size()))
}

impl ServiceRange {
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
    /// The distinct CIDRs of `ranges`, each with whether a ready ServiceCIDR has it.
    distinct: BTreeMap<ServicePrefix, bool>,
    /// The prefix lengths of those CIDRs, and of any that were removed.
    prefix_lengths: BTreeSet<u8>,
    segments: Segments,
}

impl AddressSpace {
    pub(super) fn new(family: Family) -> Self {
        Self {
            family,
            ranges: Vec::new(),
            distinct: BTreeMap::new(),
            prefix_lengths: BTreeSet::new(),
            segments: Segments::default(),
        }
    }

    pub(super) fn ranges(&self) -> &[ServiceRange] {
        &self.ranges
    }

    pub(super) fn segments(&self) -> &Segments {
        &self.segments
    }

    /// Replaces the ranges of these ServiceCIDRs with their prefixes of this IP family. If a name is repeated, its last update applies.
    pub(super) fn set_ranges(&mut self, updates: &[Update<'_>]) {
        let latest: BTreeMap<&str, &Update<'_>> =
            updates.iter().map(|update| (update.name, update)).collect();
        let (mut present, mut changed) = (BTreeSet::new(), BTreeSet::new());
        self.ranges.retain_mut(|range| {
            let Some(update) = latest.get(&*range.name) else { return true };
            let stays = update.prefixes.contains(&range.prefix);
            changed.extend((!stays || range.state != update.state).then_some(range.prefix));
            range.state = update.state;
            present.insert((update.name, range.prefix));
            stays
        });
        for Update { name, prefixes, state } in updates.iter().map(|update| latest[update.name]) {
            for &prefix in prefixes {
                if prefix.family() == self.family && present.insert((*name, prefix)) {
                    self.ranges.push(ServiceRange { name: (*name).to_owned(), prefix, state: *state });
                    changed.insert(prefix);
                }
            }
        }
        self.rebuild(&changed);
    }

    /// Rebuilds the segments from the first to the last of the `changed` CIDRs, and those of the CIDRs that contain them.
    fn rebuild(&mut self, changed: &BTreeSet<ServicePrefix>) {
        // Two CIDRs overlap only if one contains the other, so no segment crosses an end of an outermost CIDR.
        let outermost = |&prefix: &ServicePrefix| {
            self.covering(prefix.base()).next().map_or(prefix, |(widest, _)| widest.min(prefix))
        };
        let first = changed.iter().map(outermost).min();
        let end = changed.iter().map(|prefix| bands_of(outermost(prefix)).all().end).max();
        let Some((first, end)) = first.zip(end) else { return };

        for prefix in changed {
            self.distinct.remove(prefix);
            self.prefix_lengths.insert(prefix.net().prefix_len());
        }
        for range in self.ranges.iter().filter(|range| changed.contains(&range.prefix)) {
            *self.distinct.entry(range.prefix).or_default() |= range.is_ready();
        }
        let within =
            self.distinct.range(first..).take_while(|(prefix, _)| bands_of(**prefix).all().start < end);
        let spans = within.flat_map(|(&prefix, &is_ready)| {
            let mode = move |band| if is_ready { Mode::Dynamic(band) } else { Mode::NotReady };
            bands_of(prefix).spans().map(|(span, band)| (span, Some(mode(band))))
        });
        self.segments.rebuild(bands_of(first).all().start..end, spans);
    }

    /// See [`super::AddressLedger::covering`].
    pub(super) fn covering(&self, address: IpAddr) -> impl Iterator<Item = (ServicePrefix, bool)> + '_ {
        self.prefix_lengths.iter().filter_map(move |length| {
            let prefix = ServicePrefix::new(IpNet::new(address, *length).ok()?.trunc()).ok()?;
            Some((prefix, *self.distinct.get(&prefix)?))
        })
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
        if self.distinct.len() > 1
            && let Some((prefix, _)) = self.covering(address).filter(|(_, is_ready)| *is_ready).last()
            && let (Some(first), Some(last)) = (prefix.first(), prefix.last())
        {
            return Err(AddressError::NotUsable { prefix, first, last });
        }
        Err(AddressError::MismatchedNetwork)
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
        let containing = self.covering(address).filter(|(prefix, _)| prefix.offset(address).is_some());
        let (prefix, _) = containing.min_by_key(|&(prefix, is_ready)| {
            (!is_ready, bands_of(prefix).upper().contains(&key), prefix.size())
        })?;
        Some((prefix, bands_of(prefix).reported_band(key)))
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
        self.segments.count(bands_of(range.prefix).all())
    }

    /// The usage of each distinct CIDR. Several ServiceCIDRs may have the same CIDR.
    pub(super) fn usage(&self) -> impl Iterator<Item = RangeUsage> + '_ {
        let mut seen = BTreeSet::new();
        self.ranges.iter().filter(move |range| seen.insert(range.prefix)).map(|range| {
            let (allocated, available) = self.count(range);
            RangeUsage { prefix: range.prefix, ready: self.distinct[&range.prefix], allocated, available }
        })
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.segments.heap_bytes()
            + self.ranges.capacity() * size_of::<ServiceRange>()
            + self.ranges.iter().map(|range| range.name.capacity()).sum::<usize>()
    }
}
