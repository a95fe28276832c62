//! Checks that the ranges and reservations of each pool lie within the cluster's ranges.

use super::define::PoolRange;
use super::segments::family_of;
use super::{Kind, PoolFault, PoolId, Pools, Reserved, Value, entries_of_kind};
use crate::plan::Allocations;
use crate::prefix;
use crate::service_key::ServiceKey;

pub(super) fn unusable_reservation_message(value: Value, owner: &ServiceKey) -> String {
    format!(
        "the reservation of {value} for Service {owner} is ignored: the value is excluded or outside the usable ranges"
    )
}

impl Pools {
    /// Finds the pool ranges and reservations that lie outside the cluster's usable ranges, and returns a configuration error for each.
    pub fn outside(&self, allocations: &Allocations) -> Vec<PoolFault> {
        self.ids().flat_map(|id| self.faults_outside(id, allocations)).collect()
    }

    /// Like [`Self::outside`], for the pool of this name.
    pub fn outside_of(&self, name: &str, allocations: &Allocations) -> Vec<PoolFault> {
        self.id_of(name).map_or_default(|id| self.faults_outside(id, allocations))
    }

    fn faults_outside(&self, id: PoolId, allocations: &Allocations) -> Vec<PoolFault> {
        // Without any ServiceCIDR the address ranges are unknown, not empty.
        let has_known_ranges = |kind| kind == Kind::Port || allocations.addresses.usage().next().is_some();
        let ranges = (self.definition(id).ranges.iter())
            .filter(|range| has_known_ranges(range.kind) && !range.is_covered_by(allocations))
            .map(|range| (range.kind, format!("{} is in no {}", range.text, range.covering_kind())));
        let reservations = (Kind::ALL.into_iter().filter(|kind| has_known_ranges(*kind)))
            .flat_map(|kind| self.uncovered_reservations(id, kind, allocations))
            .map(|(value, owner)| (value.kind(), unusable_reservation_message(value, owner)));
        let fault = |(kind, text)| PoolFault { pool: self.name(id).to_owned(), kind: Some(kind), text };
        ranges.chain(reservations).map(fault).collect()
    }

    /// The kinds of value for which the usage of a pool is reported. A `/0` stands for nothing if the cluster has only the other IP
    /// family, so its kind is left out.
    pub(super) fn reported_kinds(&self, id: PoolId, allocations: &Allocations) -> impl Iterator<Item = Kind> {
        Kind::ALL.into_iter().filter(move |kind| {
            let (addresses, family) = (&allocations.addresses, family_of(*kind));
            let is_missing = *kind != Kind::Port
                && !addresses.has_ranges(family)
                && addresses.has_ranges(prefix::other(family));
            let mut ranges = self.definition(id).ranges.iter().filter(|range| range.kind == *kind);
            !(is_missing && ranges.all(PoolRange::is_everything))
        })
    }

    /// Describes the pool ranges and reservations that lie outside the ranges of `allocations`. Only values of `kind` are considered. The
    /// descriptions appear in the preview of a change to the cluster's ranges.
    pub(crate) fn describe_uncovered(&self, kind: Kind, allocations: &Allocations) -> Vec<String> {
        let mut descriptions = Vec::new();
        for (id, name) in self.names() {
            let fallback = if self.allows_fallback(id) { "allows" } else { "forbids" };
            for range in self.definition(id).ranges.iter().filter(|range| range.kind == kind) {
                if !range.is_covered_by(allocations) {
                    descriptions
                        .push(format!("{} of ServicePool {name}, which {fallback} fallback", range.text));
                }
            }
        }
        for (key, all) in entries_of_kind(&self.reserved, kind) {
            let Some(value) = Value::from_key(kind, key).filter(|value| !allocations.is_usable(*value))
            else {
                continue;
            };
            for Reserved { pool, owner, .. } in all {
                let pool = self.name(*pool);
                descriptions.push(format!("{value}, which ServicePool {pool} reserves for Service {owner}"));
            }
        }
        descriptions
    }

    /// The values that a pool reserves but that are not usable, in ascending order, each with its Service.
    fn uncovered_reservations(
        &self,
        id: PoolId,
        kind: Kind,
        allocations: &Allocations,
    ) -> Vec<(Value, &ServiceKey)> {
        let ranges = self.definition(id).ranges.iter().filter(|range| range.kind == kind);
        let mut found: Vec<_> = ranges
            .flat_map(|range| self.reserved.range((kind, range.first)..(kind, range.end)))
            .flat_map(|((_, key), all)| all.iter().map(move |reserved: &Reserved| (*key, reserved)))
            .filter(|(_, reserved)| reserved.pool == id)
            .filter_map(|(key, reserved)| Some((Value::from_key(kind, key)?, &reserved.owner)))
            .filter(|(value, _)| !allocations.is_usable(*value))
            .collect();
        // The ranges of a pool may overlap each other.
        found.sort_unstable();
        found.dedup();
        found
    }
}
