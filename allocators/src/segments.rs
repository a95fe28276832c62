//! The allocated values of a set of ranges, and the choice of a free value. The lower *band* is the first part of a range, which automatic
//! allocation uses last, and the upper band is the rest.
//!
//! Ranges may overlap, and each has its own two bands. So the values are split at every boundary of a range or a band. The
//! resulting *segments* do not overlap, and all values of one segment are in the same ranges and bands:
//!
//! ```text
//! range a    | lower |            upper              |
//! range b                    | lower |         upper         |
//! segments   | lower | upper | lower |     upper     | upper |
//! ```
//!
//! Every value is therefore stored once, and is as likely to be chosen as any other value of its band, however many ranges contain it. The
//! usage of a range is the sum over its segments. The segments change only when a range changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use rand::Rng;
use smallvec::SmallVec;

use crate::bands::Band;
use crate::free::FreeSet;
use crate::pick::{self, Interval};
use crate::value::Key;

/// How the values of a segment may be allocated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The values are chosen automatically as part of this band, and can also be requested.
    Dynamic(Band),
    /// The values are allocated only on request.
    StaticOnly,
    /// The values cannot be allocated, because their ranges are not ready or are being deleted. Existing allocations still count towards the usage.
    NotReady,
}

/// Where ranges overlap, the first of these modes applies. `None` stands for values that no Service may have.
const PRECEDENCE: [Option<Mode>; 5] = [
    None,
    Some(Mode::StaticOnly),
    Some(Mode::Dynamic(Band::Lower)),
    Some(Mode::Dynamic(Band::Upper)),
    Some(Mode::NotReady),
];

#[derive(Debug, Clone)]
struct Segment {
    first: Key,
    /// Which values are allocated, as offsets from `first`.
    set: FreeSet,
    mode: Mode,
}

impl Segment {
    /// The exclusive end of the segment.
    fn end(&self) -> Key {
        self.first + Key::from(self.set.universe())
    }

    fn allocated(&self) -> impl Iterator<Item = Key> + '_ {
        self.set.iter().map(|offset| self.first + Key::from(offset))
    }
}

/// A set of allocated values, split into segments.
#[derive(Debug, Clone, Default)]
pub(crate) struct Segments {
    /// In ascending order.
    segments: Vec<Segment>,
    /// The allocated values that are in no segment. They are kept because a range that contains them may be added later.
    outside: BTreeSet<Key>,
}

impl Segments {
    /// Chooses a free value uniformly from the upper bands or, if those have no free value, from the lower bands. It skips the values in
    /// `excluded`, which must be in ascending order.
    pub(crate) fn choose<N: Copy + Ord + Into<Key>>(
        &self,
        excluded: &[N],
        rng: &mut impl Rng,
    ) -> Option<Key> {
        [Band::Upper, Band::Lower].into_iter().find_map(|band| {
            let intervals: SmallVec<Interval<'_>, 4> =
                self.in_band(band).map(|(first, end, set)| Interval::new(set, first, first, end)).collect();
            pick::uniform(&intervals, excluded, rng)
        })
    }

    /// The segments of `band`. Each item has the segment's first value, its exclusive end, and the offsets of its allocated values.
    pub(crate) fn in_band(&self, band: Band) -> impl Iterator<Item = (Key, Key, &FreeSet)> {
        self.segments
            .iter()
            .filter(move |segment| segment.mode == Mode::Dynamic(band))
            .map(|segment| (segment.first, segment.end(), &segment.set))
    }

    /// The segments that have a value in `values`, in ascending order. Each item is the mode and an item of [`Self::in_band`].
    pub(crate) fn within(&self, values: Range<Key>) -> impl Iterator<Item = (Mode, (Key, Key, &FreeSet))> {
        let skipped = self.segments.partition_point(|segment| segment.end() <= values.start);
        let within = self.segments[skipped..].iter().take_while(move |segment| segment.first < values.end);
        within.map(|segment| (segment.mode, (segment.first, segment.end(), &segment.set)))
    }

    /// Like [`Self::within`], for the segments that belong to a band.
    pub(crate) fn overlapping(
        &self,
        values: Range<Key>,
    ) -> impl Iterator<Item = (Band, (Key, Key, &FreeSet))> {
        self.within(values).filter_map(|(mode, segment)| match mode {
            Mode::Dynamic(band) => Some((band, segment)),
            Mode::StaticOnly | Mode::NotReady => None,
        })
    }

    /// How `value` may be allocated, or `None` if it is in no segment.
    pub(crate) fn mode(&self, value: Key) -> Option<Mode> {
        self.find(value).map(|(index, _)| self.segments[index].mode)
    }

    /// Whether `value` is allocated.
    pub(crate) fn contains(&self, value: Key) -> bool {
        match self.find(value) {
            Some((index, offset)) => self.segments[index].set.contains(offset),
            None => self.outside.contains(&value),
        }
    }

    /// Allocates `value`. Returns whether it was free.
    pub(crate) fn insert(&mut self, value: Key) -> bool {
        match self.find(value) {
            Some((index, offset)) => self.segments[index].set.insert(offset),
            None => self.outside.insert(value),
        }
    }

    /// Releases `value`. Returns whether it was allocated.
    pub(crate) fn remove(&mut self, value: Key) -> bool {
        match self.find(value) {
            Some((index, offset)) => self.segments[index].set.remove(offset),
            None => self.outside.remove(&value),
        }
    }

    /// All allocated values: first the values in segments, and then the values outside them. Each of the two groups is in ascending order.
    pub(crate) fn allocated(&self) -> impl Iterator<Item = Key> + '_ {
        self.segments.iter().flat_map(Segment::allocated).chain(self.outside.iter().copied())
    }

    /// The numbers of allocated and free values in the segments that start within `values`.
    pub(crate) fn count(&self, values: Range<Key>) -> (u64, u64) {
        let sets = self.segments[self.starting_within(&values)].iter().map(|segment| &segment.set);
        (sets.clone().map(FreeSet::taken).sum(), sets.map(FreeSet::free).sum())
    }

    /// Splits the values at both ends of each of `spans`, after the ranges have changed. Allocated values stay allocated.
    ///
    /// Only the segments in `window` are replaced. No segment or span may cross one of its ends.
    ///
    /// Where spans overlap, [`PRECEDENCE`] decides. Values whose mode is `None` do not become a segment.
    pub(crate) fn rebuild(
        &mut self,
        window: Range<Key>,
        spans: impl Iterator<Item = (Range<Key>, Option<Mode>)>,
    ) {
        let mut edges: Vec<(Key, usize, isize)> = Vec::new();
        for (span, mode) in spans {
            let rank = PRECEDENCE.iter().take_while(|other| **other != mode).count();
            edges.extend([(span.start, rank, 1), (span.end, rank, -1)]);
        }
        edges.sort_unstable_by_key(|(key, ..)| *key);
        let replaced = self.starting_within(&window);
        let mut previous: BTreeMap<(Key, Key), Segment> = self
            .segments
            .drain(replaced.clone())
            .map(|segment| ((segment.first, segment.end()), segment))
            .collect();
        let mut rebuilt = Vec::new();

        // The number of spans of each mode that contain the current value.
        let mut open = [0; PRECEDENCE.len()];
        for (&(first, rank, change), &(end, ..)) in edges.iter().zip(edges.iter().skip(1)) {
            open[rank] += change;
            let mode = open.iter().position(|count| *count > 0).and_then(|rank| PRECEDENCE[rank]);
            let Some(mode) = mode.filter(|_| first < end) else { continue };
            let set = match previous.remove(&(first, end)) {
                Some(unchanged) => unchanged.set,
                // A segment is part of a range, and even an IPv6 /64 has fewer than 2^64 usable addresses.
                None => FreeSet::new(u64::try_from(end - first).unwrap_or(u64::MAX)),
            };
            rebuilt.push(Segment { first, set, mode });
        }
        self.segments.splice(replaced.start..replaced.start, rebuilt);

        let outside: Vec<Key> = self.outside.extract_if(window, |_| true).collect();
        for value in previous.values().flat_map(Segment::allocated).chain(outside) {
            self.insert(value);
        }
    }

    /// Bytes on the heap.
    pub(crate) fn heap_bytes(&self) -> usize {
        // A B-tree node is at least half full.
        self.outside.len() * 2 * size_of::<Key>()
            + self.segments.capacity() * size_of::<Segment>()
            + self.segments.iter().map(|segment| segment.set.heap_bytes()).sum::<usize>()
    }

    /// The indices of the segments that start within `values`.
    fn starting_within(&self, values: &Range<Key>) -> Range<usize> {
        let index_of = |value| self.segments.partition_point(|segment| segment.first < value);
        index_of(values.start)..index_of(values.end)
    }

    /// The index of the segment that contains `value`, and the offset of `value` in it.
    fn find(&self, value: Key) -> Option<(usize, u64)> {
        let index = self.segments.partition_point(|segment| segment.first <= value).checked_sub(1)?;
        let segment = &self.segments[index];
        let offset = u64::try_from(value - segment.first).ok()?;
        (offset < segment.set.universe()).then_some((index, offset))
    }
}
