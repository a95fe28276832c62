//! Chooses among the free values. A value is free unless it is allocated, reserved or in its *cool-down*: the period for which a pool keeps
//! a released value for the Service that had it.
//!
//! The lower *band* is the first part of a range or pool, and is used only when the rest, the upper band, is full. Each `skip` parameter
//! lists values to leave out, in ascending order.

use rand::Rng;

use super::{Chooser, Wanted};
use crate::bands::Band;
use crate::pick;
use crate::pools::parts::Parts;
use crate::pools::{Key, PoolId, Value, keys_of_kind};

/// The order in which the bands are used.
const BANDS: [Band; 2] = [Band::Upper, Band::Lower];

impl<R: Rng> Chooser<'_, R> {
    /// A random free value of the pool. The pool's bands apply; see [`Parts`].
    pub(super) fn free_pool_value(
        &mut self,
        wanted: Wanted<'_>,
        pool: PoolId,
        skip: &[Key],
    ) -> Option<Value> {
        let kind = wanted.kind();
        let parts = self.pools.parts.get(&kind)?;
        BANDS.into_iter().find_map(|band| {
            let intervals = parts.pool_intervals(pool, wanted.ranges(), band);
            Value::from_key(kind, pick::uniform(&intervals, skip, self.rng)?)
        })
    }

    /// A random free value, either from outside all pools or from a pool for which `is_shared_pool` is true. The bands of the ranges apply.
    pub(super) fn free_shared_value(
        &mut self,
        wanted: Wanted<'_>,
        skip: &[Key],
        is_shared_pool: impl Fn(PoolId) -> bool + Copy,
    ) -> Option<Value> {
        let (kind, no_parts) = (wanted.kind(), Parts::default());
        let parts = self.pools.parts.get(&kind).unwrap_or(&no_parts);
        // `holds` has the values that were chosen for requests in flight. `parts` marks such a value as unavailable only if it is in a
        // pool, so the values outside the pools must be skipped here.
        let mut skip: Vec<Key> = skip.iter().copied().chain(keys_of_kind(&self.pools.holds, kind)).collect();
        skip.sort_unstable();
        BANDS.into_iter().find_map(|band| {
            let segments = wanted.ranges().band_segments(kind, band);
            let intervals = parts.shared_intervals(wanted.ranges(), &segments, is_shared_pool);
            Value::from_key(kind, pick::uniform(&intervals, &skip, self.rng)?)
        })
    }

    /// A value of the pool that has become free again. The value whose cool-down ended earliest is preferred. If no cool-down has ended,
    /// this looks for a value whose reservation has expired.
    pub(super) fn expired_value(&self, wanted: Wanted<'_>, pool: PoolId, skip: &[Key]) -> Option<Value> {
        let kind = wanted.kind();
        let parts = self.pools.parts.get(&kind)?;
        let no_longer_reserved = self
            .pools
            .reserved_by_expiry
            .iter()
            .take_while(|(until, ..)| *until <= self.now)
            .filter(|(_, entry_kind, key)| *entry_kind == kind && parts.pool_of(*key) == Some(pool))
            .map(|(.., key)| *key);
        self.pools
            .cooling_in(pool)
            .flat_map(|cooling| cooling.past_cool_down(kind, self.now))
            .chain(no_longer_reserved)
            .filter(|key| parts.is_automatic(*key, wanted.ranges()) && skip.binary_search(key).is_err())
            .filter_map(|key| Value::from_key(kind, key))
            .find(|value| {
                !self.pools.is_held(*value) && wanted.is_free(*value) && self.is_permitted(wanted, *value)
            })
    }
}
