//! Divides the values of one kind (IPv4 addresses, IPv6 addresses or node ports) among the pools, and records which values are unavailable.
//!
//! A *part* is a run of consecutive values that belong to one pool. Each range of a pool becomes one part, or several if a pool
//! of higher priority takes values out of its middle. A part does not record why a value is unavailable.
//!
//! A *key* is a value as a number. The lower *band* is the start of a pool's range, which automatic allocation uses last, and the upper
//! band is the rest. A *share* is the piece of a band from which one of several replicas chooses.

use super::define::PoolRange;
use super::segments::Segment;
use super::{Key, PoolId, Share};
use crate::bands::Band;
use crate::free::FreeSet;
use crate::pick::Interval;

#[derive(Debug, Clone)]
struct Part {
    pool: PoolId,
    first: Key,
    /// The exclusive end of the part.
    end: Key,
    /// The first key of the upper band.
    upper_start: Key,
    /// The values that are allocated, reserved, kept for their last Service or chosen for a request in flight, as offsets from `first`.
    unavailable: FreeSet,
}

impl Part {
    fn band_of(&self, key: Key) -> Band {
        if key < self.upper_start { Band::Lower } else { Band::Upper }
    }

    /// The first key of a band, and the band's exclusive end.
    fn bounds(&self, band: Band) -> (Key, Key) {
        match band {
            Band::Lower => (self.first, self.upper_start),
            Band::Upper => (self.upper_start, self.end),
        }
    }

    /// The bounds of one replica's share of a band.
    ///
    /// The whole band is divided, even if some of it is outside the cluster's ranges. Replicas therefore agree on the shares even while
    /// their caches have different ranges.
    fn share_bounds(&self, band: Band, share: Share) -> (Key, Key) {
        let (start, end) = self.bounds(band);
        share.bounds_within(start, end)
    }

    /// The available values that are both in one replica's share of a band and in the given segment.
    fn available(
        &self,
        band: Band,
        share: Share,
        (segment_start, segment_end, _): Segment<'_>,
    ) -> Option<Interval<'_>> {
        let (start, end) = self.share_bounds(band, share);
        interval(&self.unavailable, self.first, start.max(segment_start), end.min(segment_end))
    }
}

/// The values `start..end` of a set whose first value is `base`, or `None` if that interval is empty.
fn interval(set: &FreeSet, base: Key, start: Key, end: Key) -> Option<Interval<'_>> {
    (start < end).then(|| Interval::new(set, base, start, end))
}

/// The parts of all pools for one kind of value. They are disjoint and in ascending order.
#[derive(Debug, Clone, Default)]
pub(super) struct Parts(Vec<Part>);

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
            let end = first + Key::from(size);
            let upper_start = range.upper_start.clamp(first, end);
            let part = Part { pool, first, end, upper_start, unavailable: FreeSet::new(size) };
            self.0.insert(self.0.partition_point(|other| other.first < first), part);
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
        let skipped = self.0.partition_point(|part| part.end <= start);
        self.0[skipped..].iter().take_while(move |part| part.first < end)
    }

    /// The runs of keys in `start..end` that belong to a pool: the pool, the first key and the exclusive end.
    pub(super) fn runs(&self, start: Key, end: Key) -> impl Iterator<Item = (PoolId, Key, Key)> {
        self.overlapping(start, end).map(move |part| (part.pool, part.first.max(start), part.end.min(end)))
    }

    fn of_pool(&self, pool: PoolId) -> impl Iterator<Item = &Part> {
        self.0.iter().filter(move |part| part.pool == pool)
    }

    fn index_of(&self, key: Key) -> Option<usize> {
        let index = self.0.partition_point(|part| part.first <= key).checked_sub(1)?;
        (key < self.0[index].end).then_some(index)
    }

    fn containing(&self, key: Key) -> Option<&Part> {
        self.index_of(key).map(|index| &self.0[index])
    }

    /// The pool that has this value.
    pub(super) fn pool_of(&self, key: Key) -> Option<PoolId> {
        self.containing(key).map(|part| part.pool)
    }

    /// The band of a value in its pool.
    pub(super) fn band_of(&self, key: Key) -> Option<Band> {
        self.containing(key).map(|part| part.band_of(key))
    }

    /// Whether any value of a pool is in a lower band.
    pub(super) fn has_lower_band(&self, pool: PoolId) -> bool {
        self.of_pool(pool).any(|part| part.upper_start > part.first)
    }

    /// For each part of a pool: its first key, its exclusive end, and its unavailable values.
    pub(super) fn extents(&self, pool: PoolId) -> impl Iterator<Item = (Key, Key, &FreeSet)> {
        self.of_pool(pool).map(|part| (part.first, part.end, &part.unavailable))
    }

    /// Whether a value is in a pool, and in this share of its band.
    pub(super) fn is_in_share(&self, key: Key, share: Share) -> bool {
        self.containing(key).is_some_and(|part| {
            let (start, end) = part.share_bounds(part.band_of(key), share);
            (start..end).contains(&key)
        })
    }

    /// Records whether a value is unavailable for automatic allocation. Values outside the pools are ignored.
    pub(super) fn set_unavailable(&mut self, key: Key, is_unavailable: bool) {
        let Some(index) = self.index_of(key) else { return };
        let part = &mut self.0[index];
        let Ok(offset) = u64::try_from(key - part.first) else { return };
        if is_unavailable {
            part.unavailable.insert(offset);
        } else {
            part.unavailable.remove(offset);
        }
    }

    /// The values in one band of a pool that are inside `segments`. A Service that the pool selects gets its values from these intervals.
    pub(super) fn pool_intervals(
        &self,
        pool: PoolId,
        segments: &[Segment<'_>],
        band: Band,
        share: Share,
    ) -> Vec<Interval<'_>> {
        let mut intervals = Vec::new();
        for part in self.of_pool(pool) {
            intervals.extend(segments.iter().filter_map(|segment| part.available(band, share, *segment)));
        }
        intervals
    }

    /// The values of `segments` that are either outside all pools or in a pool for which `is_shared_pool` is true.
    pub(super) fn shared_intervals<'a>(
        &'a self,
        segments: &[Segment<'a>],
        is_shared_pool: impl Fn(PoolId) -> bool,
        share: Share,
    ) -> Vec<Interval<'a>> {
        let mut intervals = Vec::new();
        for &segment in segments {
            let (first, end, allocated) = segment;
            let (share_start, share_end) = share.bounds_within(first, end);
            let outside_pools =
                |start: Key, end: Key| interval(allocated, first, start.max(share_start), end.min(share_end));
            let mut gap_start = first;
            for part in self.overlapping(first, end) {
                intervals.extend(outside_pools(gap_start, part.first));
                if is_shared_pool(part.pool) {
                    intervals.extend(part.available(Band::Lower, share, segment));
                    intervals.extend(part.available(Band::Upper, share, segment));
                }
                gap_start = part.end;
            }
            intervals.extend(outside_pools(gap_start, end));
        }
        intervals
    }

    /// The numbers of allocated and unallocated values of a pool inside `segments`, for its lower and then its upper band.
    /// Returns `None` if the pool has no values of this kind.
    pub(super) fn usage(&self, pool: PoolId, segments: &[Segment<'_>]) -> Option<[(u64, u64); 2]> {
        self.of_pool(pool).next()?;
        let count = |band: Band| {
            let (mut used, mut free) = (0_u64, 0_u64);
            for (start, end) in self.of_pool(pool).map(|part| part.bounds(band)) {
                for &(first, segment_end, allocated) in segments {
                    if let Some(common) = interval(allocated, first, start.max(first), end.min(segment_end)) {
                        used = used.saturating_add(common.taken());
                        free = free.saturating_add(common.free());
                    }
                }
            }
            (used, free)
        };
        Some([count(Band::Lower), count(Band::Upper)])
    }
}
