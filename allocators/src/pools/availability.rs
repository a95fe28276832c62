//! Counts the values of a pool or a range. A value is *free* if a request from a suitable new Service would get it.
//!
//! A value is *withheld* if it is reserved for a Service, or if it is *cooling down*: kept for a while for the Service that released it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use k8s_openapi::jiff::Timestamp;
use service_api::crds::{BandFill, Fill};

use super::parts::Parts;
use super::segments::{Ranges, Run};
use super::{Band, Kind, Level, MAX_NAMED_POOLS, Membership, Policy, PoolId, Pools, Seconds, Value};
use crate::bands::Bands;
use crate::ip::bands_of;
use crate::pick::Interval;
use crate::segments::Mode;
use crate::value::Key;
use crate::{Allocations, ServicePrefix};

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

/// The counts of one kind of value (IPv4, IPv6 or node port) in a pool or a range.
///
/// Each array is `[lower band, upper band]`. The lower band is the first part, which automatic allocation uses last.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Availability {
    /// All values.
    pub size: [u64; 2],
    /// The allocated values.
    pub used: [u64; 2],
    /// The free values.
    pub free: [u64; 2],
    /// The usable values that are neither allocated nor free.
    pub withheld: Withheld,
    /// How many values are not [closed](Policy::why_closed) to every Service, whether or not they are allocated.
    pub usable: u64,
}

impl Availability {
    /// The counts of a pool that has no lower band.
    pub(crate) fn without_bands(size: u64, used: u64, withheld: Withheld) -> Self {
        let free = size.saturating_sub(used + withheld.count());
        Self { size: [0, size], used: [0, used], free: [0, free], withheld, usable: size }
    }

    /// The counts of both bands, as a status has them.
    pub fn fill(&self) -> Fill {
        Fill::of(self.total_used(), self.total_free())
    }

    /// The counts of each band, as a status has them.
    pub fn band_fill(&self) -> BandFill {
        let [lower, upper] = [0, 1].map(|band| Fill::of(self.used[band], self.free[band]));
        BandFill { lower, upper }
    }

    /// How full the usable values are, if their level was `before`.
    pub fn level(&self, before: Level) -> Level {
        before.next(self.usable.saturating_sub(self.total_free()), self.total_free())
    }

    /// Describes how full the range or pool `title` is. `causes` names the other pools that withhold its values.
    pub fn describe(&self, title: &str, kind: Kind, causes: &str) -> String {
        let (noun, size, free) = (kind.noun(), self.usable, self.total_free());
        let (used, withheld) =
            ((size - free).saturating_sub(self.withheld.count()), self.describe_withheld(causes));
        match self.level(Level::Normal) {
            Level::Normal => format!("{title} has {free} of {size} {noun} free{withheld}."),
            Level::Full => format!("{title} is full: {used} of {size} {noun} are allocated{withheld}."),
            _ => format!("{title} is filling: {used} of {size} {noun} are used{withheld}."),
        }
    }

    /// Whether there are values, and none is closed to every Service.
    pub fn is_wholly_usable(&self) -> bool {
        self.usable > 0 && self.usable == self.size[0].saturating_add(self.size[1])
    }

    /// The end of a message that counts the withheld values, if there are any. `other_causes` comes from [`Pools::other_causes`].
    pub fn describe_withheld(&self, other_causes: &str) -> String {
        if self.withheld.count() == 0 {
            String::new()
        } else {
            format!(", with {}{other_causes}", self.withheld)
        }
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
#[derive(Clone, Copy)]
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

    /// The availability of one kind of value in a pool. Only the values that `ranges` allocate automatically count.
    pub(super) fn availability_of(
        &self,
        id: PoolId,
        kind: Kind,
        ranges: &dyn Ranges,
        now: Seconds,
    ) -> Option<Availability> {
        self.count_pool(id, kind, ranges, now, self.pool_confining(kind, Some(id)).is_some())
    }

    /// Whether the pool `name` has values in the ranges, and reserves one. A reservation works even if the pool has lost all its members.
    pub fn serves_a_reservation(
        &self,
        name: &str,
        kind: Kind,
        allocations: &Allocations,
        now: Seconds,
    ) -> bool {
        self.id_of(name).is_some_and(|id| {
            self.restrictions(id, kind, now).values().any(|restriction| restriction.is_reserved)
                && self.count_pool(id, kind, allocations, now, false).is_some_and(|values| values.usable > 0)
        })
    }

    /// Counts a pool's values. If `is_confined` is true, another pool keeps every Service from them, so none is usable.
    pub(super) fn count_pool(
        &self,
        id: PoolId,
        kind: Kind,
        ranges: &dyn Ranges,
        now: Seconds,
        is_confined: bool,
    ) -> Option<Availability> {
        let mut runs = self.parts.get(&kind)?.runs_of(id, ranges)?;
        if !ranges.supports(kind) || is_confined {
            for run in &mut runs {
                run.is_usable = false;
            }
        }
        Some(self.count(kind, &runs, now))
    }

    /// The numbers of values in the lower and the upper band of a pool. This is faster than [`Self::availability_of`].
    pub(super) fn band_sizes(&self, id: PoolId, kind: Kind, ranges: &dyn Ranges) -> [u64; 2] {
        count_allocated(
            &self.parts.get(&kind).and_then(|parts| parts.runs_of(id, ranges)).unwrap_or_default(),
        )
        .size
    }

    pub(super) fn count(&self, kind: Kind, runs: &[Run<'_>], now: Seconds) -> Availability {
        let usable = || runs.iter().filter(|run| run.is_usable);
        let in_pools =
            usable().filter_map(|run| Some(self.parts.get(&kind)?.runs(run.keys.start, run.keys.end)));
        let pools: BTreeSet<PoolId> = in_pools.flatten().map(|(id, ..)| id).collect();
        let restrictions: BTreeMap<_, _> =
            pools.into_iter().flat_map(|id| self.restrictions(id, kind, now)).collect();
        let mut counts = count_allocated(runs);
        let withheld = usable().flat_map(|run| {
            let unallocated =
                restrictions.range(run.keys.clone()).filter(|(key, _)| !run.is_allocated(**key));
            unallocated.map(|(_, restriction)| (run.band, *restriction))
        });
        counts.withheld = Withheld::of(withheld.map(|(band, restriction)| {
            counts.free[usize::from(band == Band::Upper)] -= 1;
            restriction
        }));
        counts
    }

    /// How many unallocated values each pool reserves outside the ranges of all pools.
    pub(super) fn count_unpooled_reservations(
        &self,
        kind: Kind,
        ranges: &dyn Ranges,
        now: Seconds,
    ) -> BTreeMap<PoolId, u64> {
        let mut counts = BTreeMap::new();
        let Some((id, parts)) = self.unpooled.zip(self.parts.get(&kind)) else { return counts };
        let restrictions = self.restrictions(id, kind, now);
        for run in parts.runs_of(id, ranges).into_iter().flatten() {
            for (_, restriction) in
                restrictions.range(run.keys.clone()).filter(|(key, _)| !run.is_allocated(**key))
            {
                *counts.entry(restriction.pool).or_default() += 1;
            }
        }
        counts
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

/// The counts as they would be if no value were withheld.
fn count_allocated(runs: &[Run<'_>]) -> Availability {
    let mut counts = Availability::default();
    let add = |count: &mut u64, more| *count = count.saturating_add(more);
    for run in runs {
        let (band, values) = (usize::from(run.band == Band::Upper), run.values());
        add(&mut counts.size[band], values.taken() + values.free());
        add(&mut counts.used[band], values.taken());
        if run.is_usable {
            add(&mut counts.usable, values.taken() + values.free());
            add(&mut counts.free[band], values.free());
        }
    }
    counts
}

impl Policy<'_> {
    /// The availability in a CIDR of a ServiceCIDR.
    pub fn availability_in_cidr(&self, prefix: ServicePrefix) -> Availability {
        self.count_range(Kind::of(prefix.family()), bands_of(prefix))
    }

    /// The availability in the range of node ports `name`.
    pub fn availability_in_port_range(&self, name: &str) -> Option<Availability> {
        Some(self.count_range(Kind::Port, self.ledger.ports.bands(name)?))
    }

    fn count_range(&self, kind: Kind, bands: Bands) -> Availability {
        let (no_parts, confining) = (Parts::default(), self.pools.confining_pool(kind));
        let is_supported = self.ledger.supports(kind);
        let parts = self.pools.parts.get(&kind).unwrap_or(&no_parts);
        let mut runs = Vec::new();
        for (band, keys) in [(Band::Lower, bands.lower()), (Band::Upper, bands.upper())] {
            for (mode, segment) in self.ledger.segments_of(kind).within(keys.clone()) {
                runs.extend(parts.split(segment.0.max(keys.start), segment.1.min(keys.end)).map(
                    |(pool, keys)| {
                        let pool = self.pools.named(pool);
                        let is_confined = confining
                            .is_some_and(|confining| self.pools.is_confined(confining, pool))
                            || pool.is_some_and(|id| self.pools.displacing_pool(kind, id).is_some());
                        Run {
                            band,
                            keys,
                            segment,
                            is_usable: is_supported && mode != Mode::NotReady && !is_confined,
                        }
                    },
                ));
            }
        }
        self.pools.count(kind, &runs, self.now)
    }

    /// A warning for each pool of a Service that is filling once the Service has taken `values`. Values that are reserved for it do not
    /// count, and a pool of one value is meant to be full.
    pub(crate) fn filling_warnings(&self, membership: Membership, values: &[Value]) -> Vec<String> {
        let Self { pools, ledger, now } = *self;
        let warning = |kind: Kind| {
            let (id, parts) = (membership.pool(kind)?, pools.parts.get(&kind)?);
            let is_taken = |value: &&Value| {
                value.kind() == kind
                    && pools.pool_containing(**value) == Some(id)
                    && parts.is_automatic(value.kind_and_key().1, ledger)
                    && pools.active_reservation(**value, now).is_none()
            };
            let taken: Vec<Value> = values.iter().filter(is_taken).copied().collect();
            let size = pools.band_sizes(id, kind, ledger).into_iter().fold(0, u64::saturating_add);
            let is_filling =
                |left: u64| !taken.is_empty() && size > 1 && Level::of(size - left, left) != Level::Normal;
            // Most pools have so many unused values that their cool-downs need not be counted.
            let unused = [Band::Lower, Band::Upper].map(|band| parts.pool_intervals(id, ledger, band));
            let unused = unused.iter().flatten().map(Interval::free).fold(0, u64::saturating_add);
            if !is_filling(unused.saturating_sub(taken.len() as u64)) {
                return None;
            }
            let were_free = taken
                .iter()
                .filter(|value| !ledger.contains(**value) && pools.cool_down_of(**value, now).is_none());
            let left = pools
                .availability_of(id, kind, ledger, now)?
                .total_free()
                .saturating_sub(were_free.count() as u64);
            is_filling(left).then(|| {
                format!(
                    "ServicePool {} is filling: {left} of its {size} {} are left",
                    pools.name(id),
                    kind.noun()
                )
            })
        };
        Kind::ALL.into_iter().filter_map(warning).collect()
    }
}
