//! A common interface for the address ranges and the node port ranges, so that pools can treat both alike.
//!
//! A value's *key* is the value as a number. The lower *band* is the first part of a range, which automatic allocation uses last. The upper
//! band is the rest.

use super::{Key, Kind};
use crate::bands::Band;
use crate::free::FreeSet;
use crate::ip::AddressLedger;
use crate::plan::Allocations;
use crate::port::PortLedger;
use crate::prefix::Family;

/// Consecutive values in one band of the ranges: the first key, the exclusive end, and the set of the values that are allocated.
pub(super) type Segment<'a> = (Key, Key, &'a FreeSet);

/// The ranges from which values are chosen automatically.
pub(super) trait Ranges {
    /// The segments of one band.
    fn band_segments(&self, kind: Kind, band: Band) -> Vec<Segment<'_>>;

    /// The segments of both bands.
    fn all_segments(&self, kind: Kind) -> Vec<Segment<'_>> {
        [self.band_segments(kind, Band::Upper), self.band_segments(kind, Band::Lower)].concat()
    }
}

impl Ranges for AddressLedger {
    fn band_segments(&self, kind: Kind, band: Band) -> Vec<Segment<'_>> {
        let family = if kind == Kind::V6 { Family::V6 } else { Family::V4 };
        self.segments(family, band).collect()
    }
}

impl Ranges for PortLedger {
    fn band_segments(&self, _kind: Kind, band: Band) -> Vec<Segment<'_>> {
        self.segments(band).collect()
    }
}

impl Ranges for Allocations {
    fn band_segments(&self, kind: Kind, band: Band) -> Vec<Segment<'_>> {
        match kind {
            Kind::V4 | Kind::V6 => self.addresses.band_segments(kind, band),
            Kind::Port => self.ports.band_segments(kind, band),
        }
    }
}
