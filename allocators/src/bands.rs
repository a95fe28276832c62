//! The two bands of a range of values.
//!
//! The lower band is the first part of a range, and the upper band is the rest. Automatic allocation uses the lower band only when the
//! upper band is full, which leaves the lower band for Services that request a specific value. A Service may request a value of either
//! band. KEP-3070 defines the bands for addresses, and KEP-3668 for node ports.

use std::fmt;
use std::ops::Range;

use crate::value::Key;

/// The minimum size of a lower band. A range that is no larger than this has only an upper band.
const MIN_LOWER_SIZE: u128 = 16;

/// One of the two parts of a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Band {
    /// The first values, which automatic allocation uses last.
    Lower,
    /// The remaining values, which automatic allocation uses first.
    Upper,
}

impl fmt::Display for Band {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lower => "lower",
            Self::Upper => "upper",
        })
    }
}

/// The size of the lower band of a CIDR that has `size` addresses, including its network and broadcast addresses:
/// `min(max(16, size / 16), 256)`, or 0 if `size` is at most 16.
pub fn address_band(size: u128) -> u64 {
    lower_band_size(size, 16, 256)
}

/// The size of the lower band of a range of `size` ports: `min(max(16, size / 32), 128)`, or 0 if `size` is at most 16.
pub fn port_band(size: u32) -> u64 {
    lower_band_size(u128::from(size), 32, 128)
}

fn lower_band_size(range_size: u128, divisor: u128, max: u128) -> u64 {
    if range_size <= MIN_LOWER_SIZE {
        return 0;
    }
    u64::try_from((range_size / divisor).clamp(MIN_LOWER_SIZE, max)).unwrap_or(0)
}

/// The usable values of one range, divided into its bands. A [`Key`] is a value as a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Bands {
    first: Key,
    first_upper: Key,
    /// The exclusive end of the range.
    end: Key,
}

impl Bands {
    /// Divides the `size` values that start at `first`. If `lower_size` is `size` or more, the upper band is empty.
    pub(crate) fn new(first: Key, size: u64, lower_size: u64) -> Self {
        Self { first, first_upper: first + Key::from(lower_size.min(size)), end: first + Key::from(size) }
    }

    pub(crate) fn lower(self) -> Range<Key> {
        self.first..self.first_upper
    }

    pub(crate) fn upper(self) -> Range<Key> {
        self.first_upper..self.end
    }

    pub(crate) fn all(self) -> Range<Key> {
        self.first..self.end
    }

    /// The band that contains `value`, or `None` if `value` is outside the range.
    pub(crate) fn band_of(self, value: Key) -> Option<Band> {
        let band = if value < self.first_upper { Band::Lower } else { Band::Upper };
        self.all().contains(&value).then_some(band)
    }

    /// The band to name in messages. It is the same as [`Self::band_of`], except that it is `None` for a range with only an upper band.
    pub(crate) fn reported_band(self, value: Key) -> Option<Band> {
        self.band_of(value).filter(|_| !self.lower().is_empty())
    }

    /// The values of each band.
    pub(crate) fn spans(self) -> [(Range<Key>, Band); 2] {
        [(self.lower(), Band::Lower), (self.upper(), Band::Upper)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case(0, 0)]
    #[case(4, 0)]
    #[case(16, 0)]
    #[case(17, 16)]
    #[case(32, 16)]
    #[case(64, 16)]
    #[case(256, 16)]
    #[case(512, 32)]
    #[case(1 << 10, 64)]
    #[case(1 << 12, 256)]
    #[case(1 << 13, 256)]
    #[case(1 << 20, 256)]
    #[case(1 << 64, 256)]
    fn address_band_has_upstreams_size(#[case] size: u128, #[case] expected: u64) {
        assert_eq!(address_band(size), expected);
    }

    #[rstest]
    #[case(1, 0)]
    #[case(6, 0)]
    #[case(16, 0)]
    #[case(17, 16)]
    #[case(32, 16)]
    #[case(128, 16)]
    #[case(200, 16)]
    #[case(512, 16)]
    #[case(1024, 32)]
    #[case(2768, 86)]
    #[case(4096, 128)]
    #[case(65535, 128)]
    fn port_band_has_upstreams_size(#[case] size: u32, #[case] expected: u64) {
        assert_eq!(port_band(size), expected);
    }
}
