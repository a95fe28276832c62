//! Counts the values of a pool that a new Service can get, and the values that are withheld.
//!
//! A value is *withheld* if it is reserved for a Service, or if it is *cooling down*: kept for a while for the Service that released it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use k8s_openapi::jiff::Timestamp;

use super::segments::Ranges as _;
use super::{Band, Key, Kind, MAX_NAMED_POOLS, PoolId, Pools, Seconds, Value};
use crate::plan::Allocations;

/// The values of one kind that no Service holds, but that a new Service cannot get.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Withheld {
    /// How many values are reserved.
    pub reserved: u64,
    /// How many values are cooling down without being reserved.
    pub cooling: u64,
    /// When the first withheld value becomes available.
    pub first_available: Option<Seconds>,
}

impl Withheld {
    fn of(restrictions: impl Iterator<Item = Restriction>) -> Self {
        restrictions.fold(Self::default(), |sum, Restriction { is_reserved, until, .. }| Self {
            reserved: sum.reserved + u64::from(is_reserved),
            cooling: sum.cooling + u64::from(!is_reserved),
            first_available: sum.first_available.into_iter().chain(until).min(),
        })
    }

    /// The total number of withheld values.
    pub const fn count(&self) -> u64 {
        self.reserved + self.cooling
    }
}

impl fmt::Display for Withheld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} reserved and {} cooling down", self.reserved, self.cooling)?;
        match self.first_available.and_then(|second| Timestamp::from_second(second).ok()) {
            Some(time) => write!(f, ", the first of which becomes available at {time}"),
            None => Ok(()),
        }
    }
}

/// The counts of one kind of value (IPv4, IPv6 or node port) in a pool.
///
/// Each array is `[lower band, upper band]`. The lower band is the first part of the pool, which automatic allocation uses last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Availability {
    /// All usable values.
    pub size: [u64; 2],
    /// The allocated values.
    pub used: [u64; 2],
    /// The values that are available to a new Service of this pool.
    pub free: [u64; 2],
    /// The values that are neither allocated nor free.
    pub withheld: Withheld,
}

impl Availability {
    /// The usable values of both bands.
    pub const fn total_size(&self) -> u64 {
        self.size[0].saturating_add(self.size[1])
    }

    /// The allocated values of both bands.
    pub const fn total_used(&self) -> u64 {
        self.used[0].saturating_add(self.used[1])
    }

    /// The free values of both bands.
    pub const fn total_free(&self) -> u64 {
        self.free[0].saturating_add(self.free[1])
    }
}

/// Why a value is withheld, and until when. A reservation may have no end.
struct Restriction {
    is_reserved: bool,
    until: Option<Seconds>,
    /// The pool that imposes the restriction.
    pool: PoolId,
}

impl Pools {
    /// The end of a message about the withheld values of the pool `name`. It names the other pools that withhold them, and the way out. It
    /// is empty if the pool's own spec explains them.
    pub fn other_causes(
        &self,
        name: &str,
        kind: Kind,
        now: Seconds,
        is_allocated: impl Fn(Value) -> bool,
    ) -> String {
        let causes: BTreeSet<_> = self
            .unallocated_restrictions(name, kind, now, is_allocated)
            .filter(|restriction| self.name(restriction.pool) != name)
            .map(|restriction| (restriction.is_reserved, restriction.pool))
            .collect();
        let describe = |(is_reserved, id)| {
            let pool = self.title(id);
            if is_reserved {
                format!("; {pool} reserves values of this pool, and removing its reservations frees them")
            } else {
                format!(
                    "; the cool-down of {pool} applies, and shortening its coolDownSeconds frees the values"
                )
            }
        };
        causes.into_iter().take(MAX_NAMED_POOLS).map(describe).collect()
    }

    /// The availability in the pool `name` at `now`, for each kind of value in that pool.
    pub fn availability(
        &self,
        name: &str,
        allocations: &Allocations,
        now: Seconds,
    ) -> BTreeMap<Kind, Availability> {
        let Some(id) = self.id_of(name) else { return BTreeMap::new() };
        self.reported_kinds(id, allocations)
            .filter_map(|kind| Some((kind, self.availability_of(id, kind, allocations, now)?)))
            .collect()
    }

    fn availability_of(
        &self,
        id: PoolId,
        kind: Kind,
        allocations: &Allocations,
        now: Seconds,
    ) -> Option<Availability> {
        let parts = self.parts.get(&kind)?;
        let bands = parts.usage(id, allocations)?;
        let mut free = bands.map(|(_, unallocated)| unallocated);
        let mut restrictions = self.restrictions(id, kind, now);
        restrictions.retain(|key, _| {
            allocations.segments_of(kind).overlapping(*key..key + 1).next().is_some()
                && Value::from_key(kind, *key).is_some_and(|value| !allocations.contains(value))
        });
        for key in restrictions.keys() {
            let band = usize::from(parts.band_of(*key, allocations) == Some(Band::Upper));
            free[band] = free[band].saturating_sub(1);
        }
        Some(Availability {
            size: bands.map(|(used, unallocated)| used.saturating_add(unallocated)),
            used: bands.map(|(used, _)| used),
            free,
            withheld: Withheld::of(restrictions.into_values()),
        })
    }

    /// Counts the values of the pool `name` that are reserved or cooling down at `now`, apart from the allocated ones.
    pub(crate) fn withheld(
        &self,
        name: &str,
        kind: Kind,
        now: Seconds,
        is_allocated: impl Fn(Value) -> bool,
    ) -> Withheld {
        Withheld::of(self.unallocated_restrictions(name, kind, now, is_allocated))
    }

    fn unallocated_restrictions(
        &self,
        name: &str,
        kind: Kind,
        now: Seconds,
        is_allocated: impl Fn(Value) -> bool,
    ) -> impl Iterator<Item = Restriction> {
        let all = self.id_of(name).into_iter().flat_map(move |id| self.restrictions(id, kind, now));
        let unallocated =
            all.filter(move |(key, _)| Value::from_key(kind, *key).is_some_and(|value| !is_allocated(value)));
        unallocated.map(|(_, restriction)| restriction)
    }

    /// The values that belong to a pool and are reserved or cooling down at `now`, whichever pool imposes that. If both apply to a value,
    /// the value counts as reserved.
    fn restrictions(&self, id: PoolId, kind: Kind, now: Seconds) -> BTreeMap<Key, Restriction> {
        let mut restrictions: BTreeMap<Key, Restriction> = BTreeMap::new();
        let mut add = |key, is_reserved, until: Option<Seconds>, pool: PoolId| {
            let restriction = restrictions.entry(key).or_insert(Restriction { is_reserved, until, pool });
            restriction.until = restriction.until.zip(until).map(|(a, b)| a.max(b));
        };
        let parts = self.parts.get(&kind).into_iter().flat_map(|parts| parts.extents(id));
        for (&(_, key), all) in
            parts.flat_map(|(first, end, _)| self.reserved.range((kind, first)..(kind, end)))
        {
            for reserved in all.iter().filter(|reserved| !reserved.has_expired(now)) {
                add(key, true, reserved.until, reserved.pool);
            }
        }
        for ((_, keeper), cooling) in self.cooling.range((id, PoolId(0))..=(id, PoolId(usize::MAX))) {
            for (_, key, release) in cooling.cooling_at(now).filter(|(entry_kind, ..)| *entry_kind == kind) {
                add(key, false, Some(cooling.end_of(release)), *keeper);
            }
        }
        restrictions
    }
}
