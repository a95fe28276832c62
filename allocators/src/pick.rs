//! Chooses uniformly among the free values of several intervals. Values are represented as numbers.
//!
//! The *rank* of a free value is the number of free values before it:
//!
//! ```text
//! value      10  11  12  13  14  15
//! allocated   x       x   x
//! rank            0           1   2
//! ```
//!
//! Each free value has exactly one rank, so drawing a random rank and looking up its value is a uniform choice. The draw never lands on an
//! allocated value, so it needs no retries, even if the intervals are nearly full.

use rand::{Rng, RngExt};
use smallvec::SmallVec;

use crate::free::FreeSet;

/// A contiguous part of a [`FreeSet`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Interval<'a> {
    set: &'a FreeSet,
    /// The value at offset 0 of the set.
    base: u128,
    /// The offset of the interval's first value.
    start: u64,
    /// The offset after its last value.
    end: u64,
    /// The number of free values that the set has before the interval.
    free_before: u64,
    /// The number of free values in the interval.
    free: u64,
}

impl<'a> Interval<'a> {
    /// The interval of the values `start..end`, clamped to the values of `set`. `base` is the value at offset 0 of `set`.
    pub(crate) fn new(set: &'a FreeSet, base: u128, start: u128, end: u128) -> Self {
        let offset =
            |value: u128| u64::try_from(value.saturating_sub(base)).unwrap_or(u64::MAX).min(set.universe());
        let end = offset(end);
        let start = offset(start).min(end);
        let free_before = set.free_rank(start);
        Self { set, base, start, end, free_before, free: set.free_rank(end) - free_before }
    }

    /// The number of free values.
    pub(crate) fn free(&self) -> u64 {
        self.free
    }

    /// The number of values that are not free.
    pub(crate) fn taken(&self) -> u64 {
        (self.end - self.start) - self.free
    }

    /// The free values, in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u128> {
        (0..self.free).map_while(|rank| self.select(rank))
    }

    /// The free value that has this rank within the interval.
    fn select(&self, rank: u64) -> Option<u128> {
        let offset = self.set.select_free(self.free_before + rank)?;
        Some(self.base + u128::from(offset))
    }

    /// The rank of `value` within the interval, if `value` is free and inside the interval.
    fn rank(&self, value: u128) -> Option<u64> {
        let offset = u64::try_from(value.checked_sub(self.base)?).ok()?;
        let is_free = (self.start..self.end).contains(&offset) && !self.set.contains(offset);
        is_free.then(|| self.set.free_rank(offset) - self.free_before)
    }
}

/// If more values than this are excluded, rejection sampling is tried first, to avoid computing the ranks of the excluded values.
const SAMPLING_THRESHOLD: usize = 8;
/// The number of draws after which rejection sampling gives up.
const MAX_DRAWS: usize = 32;

/// Chooses a free value uniformly, without allocating it. The intervals must not overlap, and `excluded` must be in ascending order.
///
/// `excluded` has values that are still free but must not be chosen, such as the node ports already planned for the same Service. Computing
/// all of their ranks for each port of a large Service would take quadratic time. So if many values are excluded, this function first tries
/// rejection sampling: it draws again whenever the result is excluded. Rejection sampling fails only if most free values are excluded.
pub(crate) fn uniform<N: Copy + Ord + Into<u128>>(
    intervals: &[Interval<'_>],
    excluded: &[N],
    rng: &mut impl Rng,
) -> Option<u128> {
    if excluded.len() > SAMPLING_THRESHOLD {
        let total: u128 = intervals.iter().map(|interval| u128::from(interval.free())).sum();
        for _ in 0..MAX_DRAWS {
            let value = value_at_rank(intervals, random_rank(total, rng)?)?;
            if excluded.binary_search_by(|other| (*other).into().cmp(&value)).is_err() {
                return Some(value);
            }
        }
    }
    draw_skipping_excluded(intervals, excluded, rng)
}

/// A random rank in `0..total`, or `None` if that range is empty.
fn random_rank(total: u128, rng: &mut impl Rng) -> Option<u128> {
    match u64::try_from(total) {
        Ok(0) => None,
        Ok(total) => Some(u128::from(rng.random_range(0..total))),
        // The total exceeds a `u64` only if the intervals span several huge IPv6 ranges.
        Err(_) => Some(rng.random_range(0..total)),
    }
}

/// The free value that has this rank across all intervals.
fn value_at_rank(intervals: &[Interval<'_>], mut rank: u128) -> Option<u128> {
    for interval in intervals {
        let free = u128::from(interval.free());
        if rank < free {
            return interval.select(u64::try_from(rank).ok()?);
        }
        rank -= free;
    }
    None
}

/// Chooses with a single random number. It draws a rank as if the excluded values did not exist, and then adds one for each excluded value
/// at or before that rank.
fn draw_skipping_excluded<N: Copy + Into<u128>>(
    intervals: &[Interval<'_>],
    excluded: &[N],
    rng: &mut impl Rng,
) -> Option<u128> {
    let mut excluded_ranks: SmallVec<u128, SAMPLING_THRESHOLD> = SmallVec::new();
    let mut total = 0_u128;
    for interval in intervals {
        let ranks = excluded.iter().filter_map(|value| interval.rank((*value).into()));
        excluded_ranks.extend(ranks.map(|rank| total + u128::from(rank)));
        total += u128::from(interval.free());
    }
    excluded_ranks.sort_unstable();
    excluded_ranks.dedup();
    let mut rank = random_rank(total - excluded_ranks.len() as u128, rng)?;
    for excluded_rank in excluded_ranks {
        if excluded_rank <= rank {
            rank += 1;
        }
    }
    value_at_rank(intervals, rank)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::{SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn uniform_returns_every_permitted_value_and_no_other() {
        let mut set = FreeSet::new(40);
        for n in [3, 4, 21] {
            set.insert(n);
        }
        let intervals = [Interval::new(&set, 100, 100, 110), Interval::new(&set, 100, 120, 1000)];
        let excluded = [105_u128, 106, 130, 500];
        let mut rng = StdRng::seed_from_u64(1);
        let seen: BTreeSet<u128> =
            (0..2000).map(|_| uniform(&intervals, &excluded, &mut rng).unwrap()).collect();
        let expected = (100..110).chain(120..140).filter(|n| ![103, 104, 121, 105, 106, 130].contains(n));
        assert_eq!(seen, expected.collect());
        assert_eq!(intervals.iter().map(Interval::free).sum::<u64>(), 8 + 19);
        assert_eq!(intervals.iter().map(Interval::taken).sum::<u64>(), 3);
    }

    /// The four rounds exclude no value, half of the values, most of them, and nearly all of them.
    #[test]
    fn uniform_stays_uniform_with_exclusions() {
        let set = FreeSet::new(1000);
        let intervals = [Interval::new(&set, 0, 0, 400), Interval::new(&set, 0, 500, 1000)];
        let mut rng = StdRng::seed_from_u64(1);
        for step in [1, 2, 50, 449] {
            let all: Vec<u16> = (0..400).chain(500..1000).collect();
            let (permitted, excluded): (Vec<u16>, Vec<u16>) =
                all.into_iter().partition(|number| number % step == 0);
            let draws = 40 * permitted.len();
            let mut counts = std::collections::BTreeMap::new();
            for _ in 0..draws {
                *counts.entry(uniform(&intervals, &excluded, &mut rng).unwrap()).or_insert(0) += 1;
            }
            assert_eq!(
                counts.keys().copied().collect::<Vec<_>>(),
                permitted.iter().map(|n| u128::from(*n)).collect::<Vec<_>>()
            );
            assert!(counts.values().all(|count| (10..90).contains(count)), "{step}: {counts:?}");
        }
    }

    #[test]
    fn uniform_returns_none_without_a_permitted_value() {
        let set = FreeSet::new(20);
        let mut rng = StdRng::seed_from_u64(1);
        let no_exclusions: [u128; 0] = [];
        assert_eq!(uniform(&[Interval::new(&set, 0, 0, 2)], &[0_u128, 1], &mut rng), None);
        let all: Vec<u16> = (0..20).collect();
        assert_eq!(uniform(&[Interval::new(&set, 0, 0, 20)], &all, &mut rng), None);
        assert_eq!(uniform(&[Interval::new(&set, 5, 0, 4)], &no_exclusions, &mut rng), None);
        assert_eq!(uniform(&[], &no_exclusions, &mut rng), None);
    }
}
