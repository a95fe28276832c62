//! A Fenwick tree, also called a binary indexed tree: an array of counts with prefix sums.
//!
//! Changing a count, summing a prefix and searching for a prefix each take a logarithmic number of steps.

use std::hint;

/// An array of counts with prefix sums.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fenwick {
    /// `tree[i]` is the sum of `counts[i - i.isolate_lowest_one()..i]`. `tree[0]` is unused.
    tree: Vec<u64>,
}

impl Fenwick {
    /// A tree over `counts`.
    pub(crate) fn new(counts: impl Iterator<Item = u64>) -> Self {
        let mut tree = vec![0];
        tree.extend(counts);
        for i in 1..tree.len() {
            let parent = i + i.isolate_lowest_one();
            if parent < tree.len() {
                tree[parent] += tree[i];
            }
        }
        Self { tree }
    }

    /// Adds 1 to the count at `index`.
    pub(crate) fn increment(&mut self, index: usize) {
        let mut i = index + 1;
        while i < self.tree.len() {
            self.tree[i] += 1;
            i += i.isolate_lowest_one();
        }
    }

    /// Subtracts 1 from the count at `index`. That count must be positive before the call.
    pub(crate) fn decrement(&mut self, index: usize) {
        let mut i = index + 1;
        while i < self.tree.len() {
            self.tree[i] -= 1;
            i += i.isolate_lowest_one();
        }
    }

    /// The sum of the first `n` counts.
    pub(crate) fn sum(&self, n: usize) -> u64 {
        let mut i = n.min(self.tree.len() - 1);
        let mut sum = 0;
        while i > 0 {
            sum += self.tree[i];
            i -= i.isolate_lowest_one();
        }
        sum
    }

    /// Finds the longest prefix of the counts for which `accepts(n, sum)` is true, and returns `(n, sum)`. Here, `n` is the length of the
    /// prefix, and `sum` is the sum of its counts.
    ///
    /// Once `accepts` is false for some `n`, it must be false for every larger `n`. It is never called with `n == 0`.
    pub(crate) fn longest_prefix(&self, accepts: impl Fn(usize, u64) -> bool) -> (usize, u64) {
        let (mut n, mut sum) = (0, 0);
        let mut step = self.tree.len().next_power_of_two() / 2;
        while step > 0 {
            let next = n + step;
            if let Some(count) = self.tree.get(next) {
                // Both outcomes are equally likely, so a branch would often be mispredicted.
                let accepted = accepts(next, sum + count);
                n = hint::select_unpredictable(accepted, next, n);
                sum = hint::select_unpredictable(accepted, sum + count, sum);
            }
            step /= 2;
        }
        (n, sum)
    }

    /// Bytes on the heap.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.tree.capacity() * size_of::<u64>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn sum_and_longest_prefix_match_a_linear_scan(counts in prop::collection::vec(0_u64..50, 0..70), k in 0_u64..2000) {
            let tree = Fenwick::new(counts.iter().copied());
            for n in 0..=counts.len() {
                prop_assert_eq!(tree.sum(n), counts[..n].iter().sum::<u64>());
            }
            let expected = (0..=counts.len()).rev().find(|&n| tree.sum(n) <= k).unwrap_or(0);
            prop_assert_eq!(tree.longest_prefix(|_, sum| sum <= k), (expected, tree.sum(expected)));
        }

        #[test]
        fn increment_and_decrement_change_one_count(mut counts in prop::collection::vec(1_u64..50, 1..70), at in any::<prop::sample::Index>()) {
            let mut tree = Fenwick::new(counts.iter().copied());
            let at = at.index(counts.len());
            tree.increment(at);
            tree.increment(at);
            tree.decrement(at);
            counts[at] += 1;
            for n in 0..=counts.len() {
                prop_assert_eq!(tree.sum(n), counts[..n].iter().sum::<u64>());
            }
        }
    }
}
