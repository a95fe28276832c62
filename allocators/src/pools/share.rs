//! Divides the free values among several replicas. Each replica chooses only from its own *share*.
//!
//! Each run of values is divided into as many adjacent shares as there are replicas. Two replicas therefore never choose the
//! same value, even if their caches are outdated.

use super::Key;

/// One of several equal shares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    index: u32,
    count: u32,
}

/// The index of a share is not below the number of shares.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("replica index {index} must be less than the number of replicas, {count}")]
pub struct ShareError {
    index: u32,
    count: u32,
}

impl Share {
    /// All values, for a single replica.
    pub const WHOLE: Self = Self { index: 0, count: 1 };

    /// Share number `index`, counted from 0, of `count` shares.
    ///
    /// # Errors
    /// When `index` is not below `count`.
    pub fn new(index: u32, count: u32) -> Result<Self, ShareError> {
        if index < count { Ok(Self { index, count }) } else { Err(ShareError { index, count }) }
    }

    /// The start and the exclusive end of this share of `start..end`. A [`Key`] is a value as a number.
    pub(super) fn bounds_within(self, start: Key, end: Key) -> (Key, Key) {
        let length = end.saturating_sub(start);
        let (size, remainder) = (length / Key::from(self.count), length % Key::from(self.count));
        // The first `remainder` shares get one more value each.
        let start_of = |index: u32| start + size * Key::from(index) + remainder.min(Key::from(index));
        (start_of(self.index), start_of(self.index + 1))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn new_counts_shares_from_zero() {
        assert_eq!(Share::new(0, 1), Ok(Share::WHOLE));
        assert_eq!(
            Share::new(2, 2).unwrap_err().to_string(),
            "replica index 2 must be less than the number of replicas, 2"
        );
        assert!(Share::new(0, 0).is_err());
    }

    proptest! {
        #[test]
        fn bounds_within_divides_a_range_into_adjacent_shares_of_equal_size(from in any::<u64>(), length in any::<u64>(), count in 1_u32..40) {
            let (from, to) = (Key::from(from), Key::from(from) + Key::from(length));
            let mut at = from;
            let mut sizes = Vec::new();
            for index in 0..count {
                let (start, end) = Share::new(index, count).unwrap().bounds_within(from, to);
                prop_assert_eq!(start, at);
                sizes.push(end - start);
                at = end;
            }
            prop_assert_eq!(at, to);
            let (smallest, largest) = (sizes.iter().min().unwrap(), sizes.iter().max().unwrap());
            prop_assert!(largest - smallest <= 1);
        }
    }
}
