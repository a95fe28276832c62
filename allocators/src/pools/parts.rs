//! The parts of all pools of one kind, side by side.
//!
//! Owns which values of each part automatic choice can not have, and how the stretches that are open to choice are cut
//! where a part begins or ends. It does not know why a value is unavailable.

use super::define::Stretch;
use super::{Band, Key, Kind, Open, PoolId, Share};
use crate::free::FreeSet;
use crate::pick::Interval;

#[derive(Debug, Clone)]
struct Part {
    pool: PoolId,
    first: Key,
    end: Key,
    upper: Key,
    unavailable: FreeSet,
}

/// Ascending and disjoint.
#[derive(Debug, Clone, Default)]
pub(super) struct Parts(Vec<Part>);

impl Share {
    /// Shares are dealt of a band as the pool has it, whatever of it is open: replicas that do not know the same ranges
    /// yet have the same shares.
    fn of_band(self, part: &Part, upper: bool) -> (Key, Key) {
        let (from, to) = part.band(upper);
        self.of_stretch(from, to)
    }
}

impl Part {
    fn band(&self, upper: bool) -> (Key, Key) {
        if upper { (self.upper, self.end) } else { (self.first, self.upper) }
    }
}

impl Parts {
    /// Adds the values of a stretch that no earlier part has. If there are none, returns a pool that has them.
    pub(super) fn add(&mut self, pool: PoolId, stretch: &Stretch) -> Option<PoolId> {
        let mut gaps = Vec::new();
        let mut at = stretch.first;
        for part in self.0.iter().filter(|part| part.end > stretch.first && part.first < stretch.end) {
            gaps.push((at, part.first));
            at = part.end;
        }
        gaps.push((at, stretch.end));
        gaps.retain(|(first, end)| first < end);
        if gaps.is_empty() {
            return self.pool_of(stretch.first);
        }
        for (first, end) in gaps {
            let size = u64::try_from(end - first).unwrap_or(u64::MAX);
            let end = first + Key::from(size);
            let part = Part {
                pool,
                first,
                end,
                upper: stretch.upper.clamp(first, end),
                unavailable: FreeSet::new(size),
            };
            self.0.insert(self.0.partition_point(|other| other.first < first), part);
        }
        None
    }

    fn find(&self, key: Key) -> Option<usize> {
        let i = self.0.partition_point(|part| part.first <= key).checked_sub(1)?;
        (key < self.0[i].end).then_some(i)
    }

    /// The pool that has this value.
    pub(super) fn pool_of(&self, key: Key) -> Option<PoolId> {
        self.find(key).map(|i| self.0[i].pool)
    }

    /// The first key, the end and the unavailable values of each part of a pool.
    pub(super) fn of(&self, pool: PoolId) -> impl Iterator<Item = (Key, Key, &FreeSet)> {
        self.0
            .iter()
            .filter(move |part| part.pool == pool)
            .map(|part| (part.first, part.end, &part.unavailable))
    }

    /// Whether a value is in the upper band of its part.
    pub(super) fn is_upper(&self, key: Key) -> bool {
        self.find(key).is_some_and(|i| key >= self.0[i].upper)
    }

    /// The band of a value of `pool`, or `None` if the pool has no lower band.
    pub(super) fn band_of(&self, pool: PoolId, key: Key) -> Option<Band> {
        let has_lower_band = self.0.iter().any(|part| part.pool == pool && part.upper > part.first);
        has_lower_band.then(|| if self.is_upper(key) { Band::Upper } else { Band::Lower })
    }

    /// Whether a value of a part is in the share.
    pub(super) fn is_in_share(&self, key: Key, share: Share) -> bool {
        self.find(key).is_some_and(|i| {
            let (from, to) = share.of_band(&self.0[i], key >= self.0[i].upper);
            (from..to).contains(&key)
        })
    }

    /// Says whether automatic choice can have the value.
    pub(super) fn set(&mut self, key: Key, unavailable: bool) {
        let Some(i) = self.find(key) else { return };
        let part = &mut self.0[i];
        let Ok(place) = u64::try_from(key - part.first) else { return };
        if unavailable {
            part.unavailable.insert(place);
        } else {
            part.unavailable.remove(place);
        }
    }

    /// What of the open stretches belongs to `pool`: of its upper bands, or of its lower ones.
    pub(super) fn own(
        &self,
        pool: PoolId,
        open: &[(Key, Key, &FreeSet)],
        upper: bool,
        share: Share,
    ) -> Vec<Interval<'_>> {
        let mut intervals = Vec::new();
        for part in self.0.iter().filter(|part| part.pool == pool) {
            let (from, to) = share.of_band(part, upper);
            for (start, end, _) in open {
                let (from, to) = (from.max(*start), to.min(*end));
                if from < to {
                    intervals.push(Interval::new(&part.unavailable, part.first, from, to));
                }
            }
        }
        intervals
    }

    /// What of the open stretches a Service without a pool may have: what no pool has, and the parts of pools for which
    /// `is_open`.
    pub(super) fn others<'a>(
        &'a self,
        open: &[(Key, Key, &'a FreeSet)],
        is_open: impl Fn(PoolId) -> bool,
        share: Share,
    ) -> Vec<Interval<'a>> {
        let mut intervals = Vec::new();
        for (start, end, set) in open {
            let mut add = |set: &'a FreeSet, first: Key, from: Key, to: Key| {
                if from < to {
                    intervals.push(Interval::new(set, first, from, to));
                }
            };
            let own = share.of_stretch(*start, *end);
            let mut at = *start;
            let begin = self.0.partition_point(|part| part.end <= *start);
            for part in self.0[begin..].iter().take_while(|part| part.first < *end) {
                add(set, *start, at.max(own.0), part.first.min(own.1));
                for band in [false, true].into_iter().filter(|_| is_open(part.pool)) {
                    let (from, to) = share.of_band(part, band);
                    add(&part.unavailable, part.first, from.max(*start), to.min(*end));
                }
                at = part.end;
            }
            add(set, *start, at.max(own.0), own.1);
        }
        intervals
    }

    /// Used and free values of the lower and the upper bands of a pool: what it has of all open stretches. `None` when
    /// the pool has no part here.
    pub(super) fn fill(&self, pool: PoolId, kind: Kind, ranges: &dyn Open) -> Option<[(u64, u64); 2]> {
        self.0.iter().any(|part| part.pool == pool).then_some(())?;
        let open = |upper: bool| ranges.open(kind, upper);
        let stretches: Vec<_> = open(true).into_iter().chain(open(false)).collect();
        let count = |upper: bool| {
            let mut sum = (0_u64, 0_u64);
            for part in self.0.iter().filter(|part| part.pool == pool) {
                let (from, to) = part.band(upper);
                for (start, end, set) in &stretches {
                    let (from, to) = (from.max(*start), to.min(*end));
                    if from < to {
                        let interval = Interval::new(set, *start, from, to);
                        sum = (sum.0.saturating_add(interval.taken()), sum.1.saturating_add(interval.free()));
                    }
                }
            }
            sum
        };
        Some([count(false), count(true)])
    }
}
