//! The usage of a range or band.

use serde::Serialize;
use service_allocators::ranges::BandUsage;

/// How many of some values are used. The size is text, because JavaScript's numbers are exact only up to 2^53.
#[derive(Debug, Serialize)]
pub(super) struct Count {
    used: u64,
    size: String,
}

impl Count {
    pub(super) fn of_bands(bands: &[BandUsage]) -> Self {
        let size: u128 = bands.iter().map(|band| u128::from(band.size())).sum();
        Self { used: bands.iter().map(|band| band.used).sum(), size: size.to_string() }
    }
}
