//! Divides the values of one kind (IPv4 addresses, IPv6 addresses or node ports) among the pools, and records which values are unavailable.
//!
//! A *part* is a run of consecutive values that belong to one pool. Each range of a pool becomes one part, or several if a pool
//! of higher priority takes values out of its middle. A part does not record why a value is unavailable.
//!
//! A *key* is a value as a number. The lower *band* is the start of a pool's range, which automatic allocation uses last, and the upper
//! band is the rest.
//!
//! A pool's range has bands of its own if it lies inside one range of the cluster. A wider one has the bands of the cluster's ranges, or a
//! lower band of the pool's `lowerBand` at the start of each. That is decided on each use, so the pools need no update when a range
//! changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use smallvec::SmallVec;

use super::define::PoolRange;
use super::segments::{Ranges, Run, Segment};
use super::{Key, Kind, PoolId};
use crate::bands::Band;
use crate::free::FreeSet;
use crate::pick::Interval;

/// The most values that a [`FreeSet`] can have. As a mask, it gives the offset of a key among the usable addresses of its IPv6 /64.
const MAX_SET_SIZE: Key = u64::MAX as Key;

#[derive(Debug, Clone)]
struct Part {
    pool: PoolId,
    kind: Kind,
    first: Key,
    /// The exclusive end of the part.
    end: Key,
    /// The first key of the upper band, if the range has bands of its own.
    upper_start: Key,
    /// The whole range that the pool lists.
    listed: Range<Key>,
    is_everything: bool,
    /// The pool's `lowerBand`.
    lower_size: Option<Key>,
    /// The values that are allocated, reserved, kept for their last Service or chosen for a request in flight, as offsets from `first`.
    unavailable: FreeSet,
    /// A part of `::/0` is too large for `unavailable`, which then stays empty. It has a set for each /64 instead, by the set's first key.
    unavailable_by_network: BTreeMap<Key, FreeSet>,
}

/// The values that a part has in one band of one segment of the cluster's ranges.
struct Piece<'a> {
    band: Band,
    keys: Range<Key>,
    segment: Segment<'a>,
}

impl Part {
    /// Whether the listed range lies inside one range of the cluster, or outside all of them.
    fn has_own_bands(&self, ranges: &dyn Ranges) -> bool {
        let Range { start, end } = self.listed;
        !self.is_everything
            && (ranges.ranges_at(self.kind, start).iter().any(|range| range.end >= end)
                || ranges.segments_of(self.kind).overlapping(start..end).next().is_none())
    }

    /// The pieces of the segments that have a key in `window`.
    fn pieces<'a>(&self, ranges: &'a dyn Ranges, window: Range<Key>) -> SmallVec<Piece<'a>, 2> {
        let has_own_bands = self.has_own_bands(ranges);
        let window = window.start.max(self.first)..window.end.min(self.end);
        let mut pieces = SmallVec::new();
        for (band, segment) in ranges.segments_of(self.kind).overlapping(window) {
            let (start, end) = (segment.0.max(self.first), segment.1.min(self.end));
            let upper_start = match self.lower_size {
                _ if has_own_bands => self.upper_start,
                Some(size) => (ranges.ranges_at(self.kind, start).iter())
                    .map(|range| range.start.max(self.listed.start).saturating_add(size))
                    .fold(start, Key::max),
                None if band == Band::Lower => end,
                None => start,
            };
            let boundary = upper_start.clamp(start, end);
            for (band, keys) in [(Band::Lower, start..boundary), (Band::Upper, boundary..end)] {
                pieces.extend((!keys.is_empty()).then_some(Piece { band, keys, segment }));
            }
        }
        pieces
    }

    fn all_pieces<'a>(&self, ranges: &'a dyn Ranges) -> SmallVec<Piece<'a>, 2> {
        self.pieces(ranges, self.first..self.end)
    }

    fn piece_at<'a>(&self, ranges: &'a dyn Ranges, key: Key) -> Option<Piece<'a>> {
        self.pieces(ranges, key..key + 1).into_iter().find(|piece| piece.keys.contains(&key))
    }

    /// If the part has a set for each /64, the first key of the set for `key`.
    fn network_of(&self, key: Key) -> Option<Key> {
        (self.end - self.first > MAX_SET_SIZE).then_some(key & !MAX_SET_SIZE)
    }

    /// The available values of a piece.
    fn available(&self, piece: &Piece<'_>) -> Option<Interval<'_>> {
        let Range { start, end } = piece.keys;
        let network = self.network_of(start);
        let set = network.and_then(|network| self.unavailable_by_network.get(&network));
        interval(set.unwrap_or(&self.unavailable), network.unwrap_or(self.first), start, end)
    }
}

/// The values `start..end` of a set whose first value is `base`, or `None` if that interval is empty.
fn interval(set: &FreeSet, base: Key, start: Key, end: Key) -> Option<Interval<'_>> {
    (start < end).then(|| Interval::new(set, base, start, end))
}

/// The parts of all pools for one kind of value. They are disjoint and in ascending order.
#[derive(Debug, Clone, Default)]
pub(super) struct Parts {
    all: Vec<Part>,
    /// The first key of each part, by pool.
    by_pool: BTreeSet<(PoolId, Key)>,
}

impl Parts {
    /// Adds the values of `range` to `pool`, unless they already belong to a pool. If no value could be added, this returns the pool that
    /// has the first value of the range.
    pub(super) fn add(&mut self, pool: PoolId, range: &PoolRange) -> Option<PoolId> {
        let gaps = self.gaps(range.first, range.end);
        if gaps.is_empty() {
            return self.pool_of(range.first);
        }
        for (first, end) in gaps {
            let size = u64::try_from(end - first).unwrap_or(u64::MAX);
            let is_everything = range.is_everything();
            let end = if is_everything { end } else { first + Key::from(size) };
            let part = Part {
                pool,
                kind: range.kind,
                first,
                end,
                upper_start: range.upper_start.clamp(first, end),
                listed: range.first..range.end,
                is_everything,
                lower_size: range.lower_size,
                unavailable: FreeSet::new(size),
                unavailable_by_network: BTreeMap::new(),
            };
            self.all.insert(self.all.partition_point(|other| other.first < first), part);
            self.by_pool.insert((pool, first));
        }
        None
    }

    /// The runs of keys in `start..end` that no part has.
    fn gaps(&self, start: Key, end: Key) -> Vec<(Key, Key)> {
        let mut gaps = Vec::new();
        let mut gap_start = start;
        for part in self.overlapping(start, end) {
            gaps.push((gap_start, part.first));
            gap_start = part.end;
        }
        gaps.push((gap_start, end));
        gaps.retain(|(start, end)| start < end);
        gaps
    }

    /// The parts that have a key in `start..end`.
    fn overlapping(&self, start: Key, end: Key) -> impl Iterator<Item = &Part> {
        let skipped = self.all.partition_point(|part| part.end <= start);
        self.all[skipped..].iter().take_while(move |part| part.first < end)
    }

    /// The runs of keys in `start..end` that belong to a pool: the pool, the first key and the exclusive end.
    pub(super) fn runs(&self, start: Key, end: Key) -> impl Iterator<Item = (PoolId, Key, Key)> {
        self.overlapping(start, end).map(move |part| (part.pool, part.first.max(start), part.end.min(end)))
    }

    fn of_pool(&self, pool: PoolId) -> impl Iterator<Item = &Part> {
        self.by_pool.range((pool, 0)..=(pool, Key::MAX)).filter_map(|(_, first)| self.containing(*first))
    }

    fn index_of(&self, key: Key) -> Option<usize> {
        let index = self.all.partition_point(|part| part.first <= key).checked_sub(1)?;
        (key < self.all[index].end).then_some(index)
    }

    fn containing(&self, key: Key) -> Option<&Part> {
        self.index_of(key).map(|index| &self.all[index])
    }

    /// The pool that has this value.
    pub(super) fn pool_of(&self, key: Key) -> Option<PoolId> {
        self.containing(key).map(|part| part.pool)
    }

    /// The band of a value in its pool. A range without bands of its own has none for a value that is not chosen automatically.
    pub(super) fn band_of(&self, key: Key, ranges: &dyn Ranges) -> Option<Band> {
        let part = self.containing(key)?;
        if part.has_own_bands(ranges) {
            return Some(if key < part.upper_start { Band::Lower } else { Band::Upper });
        }
        part.piece_at(ranges, key).map(|piece| piece.band)
    }

    /// Whether any value of a pool is in a lower band.
    pub(super) fn has_lower_band(&self, pool: PoolId, ranges: &dyn Ranges) -> bool {
        self.of_pool(pool).any(|part| {
            if part.has_own_bands(ranges) {
                part.upper_start > part.first
            } else {
                part.all_pieces(ranges).iter().any(|piece| piece.band == Band::Lower)
            }
        })
    }

    /// For each part of a pool: its first key, its exclusive end, and its unavailable values.
    pub(super) fn extents(&self, pool: PoolId) -> impl Iterator<Item = (Key, Key, &FreeSet)> {
        self.of_pool(pool).map(|part| (part.first, part.end, &part.unavailable))
    }

    /// Whether a value is in a pool and may be chosen automatically.
    pub(super) fn is_automatic(&self, key: Key, ranges: &dyn Ranges) -> bool {
        self.containing(key).is_some_and(|part| part.piece_at(ranges, key).is_some())
    }

    /// Records whether a value is unavailable for automatic allocation. Values outside the pools are ignored.
    pub(super) fn set_unavailable(&mut self, key: Key, is_unavailable: bool) {
        let Some(index) = self.index_of(key) else { return };
        let part = &mut self.all[index];
        let (base, set) = match part.network_of(key) {
            Some(network) => (
                network,
                part.unavailable_by_network.entry(network).or_insert_with(|| FreeSet::new(u64::MAX)),
            ),
            None => (part.first, &mut part.unavailable),
        };
        // The key after the last one of a set is the next network address, which is never usable.
        let Some(offset) = u64::try_from(key - base).ok().filter(|offset| *offset < set.universe()) else {
            return;
        };
        if is_unavailable {
            set.insert(offset);
        } else {
            set.remove(offset);
        }
    }

    /// The available values in one band of a pool. A Service that the pool selects gets its values from these intervals.
    pub(super) fn pool_intervals(&self, pool: PoolId, ranges: &dyn Ranges, band: Band) -> Vec<Interval<'_>> {
        let mut intervals = Vec::new();
        for part in self.of_pool(pool) {
            let pieces = part.all_pieces(ranges);
            let of_band = pieces.iter().filter(|piece| piece.band == band);
            intervals.extend(of_band.filter_map(|piece| part.available(piece)));
        }
        intervals
    }

    /// The available values of `segments` that are either outside all pools or in a pool for which `is_shared_pool` is true.
    pub(super) fn shared_intervals<'a>(
        &'a self,
        ranges: &dyn Ranges,
        segments: &[Segment<'a>],
        is_shared_pool: impl Fn(PoolId) -> bool,
    ) -> Vec<Interval<'a>> {
        let mut intervals = Vec::new();
        for &(first, end, allocated) in segments {
            let outside_pools = |start: Key, end: Key| interval(allocated, first, start, end);
            let mut gap_start = first;
            for part in self.overlapping(first, end) {
                intervals.extend(outside_pools(gap_start, part.first));
                if is_shared_pool(part.pool) {
                    let pieces = part.pieces(ranges, first..end);
                    intervals.extend(pieces.iter().filter_map(|piece| part.available(piece)));
                }
                gap_start = part.end;
            }
            intervals.extend(outside_pools(gap_start, end));
        }
        intervals
    }

    /// The values of a pool inside `ranges`, or `None` if the pool has no values of this kind.
    pub(super) fn runs_of<'a>(&self, pool: PoolId, ranges: &'a dyn Ranges) -> Option<Vec<Run<'a>>> {
        self.of_pool(pool).next()?;
        let pieces = self.of_pool(pool).flat_map(|part| part.all_pieces(ranges));
        Some(
            pieces
                .map(|Piece { band, keys, segment }| Run { band, keys, segment, is_usable: true })
                .collect(),
        )
    }

    /// Splits `start..end` where a part begins or ends. Each run of keys comes with its pool, if it has one.
    pub(super) fn split(&self, start: Key, end: Key) -> impl Iterator<Item = (Option<PoolId>, Range<Key>)> {
        let gaps = self.gaps(start, end).into_iter().map(|(start, end)| (None, start..end));
        self.runs(start, end).map(|(pool, start, end)| (Some(pool), start..end)).chain(gaps)
    }
}
