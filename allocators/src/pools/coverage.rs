//! Checks that the ranges and reservations of each pool lie within the cluster's ranges.

use super::{Kind, PoolFault, Pools, Reserved, Value, entries_of_kind};
use crate::plan::Allocations;
use crate::service_key::ServiceKey;

/// Whether a value is in a range from which it can be allocated.
pub(super) fn is_usable(value: Value, allocations: &Allocations) -> bool {
    match value {
        Value::Address(address) => allocations.addresses.is_usable(address),
        Value::Port(port) => allocations.ports.check_range(port.into()).is_ok(),
    }
}

pub(super) fn unusable_reservation_message(value: Value, owner: &ServiceKey) -> String {
    format!(
        "the reservation of {value} for Service {owner} is ignored: the value is excluded or outside the usable ranges"
    )
}

impl Pools {
    /// Finds the pool ranges and reservations that lie outside the cluster's usable ranges, and returns a configuration error for each.
    pub fn outside(&self, allocations: &Allocations) -> Vec<PoolFault> {
        // Without any ServiceCIDR the address ranges are unknown, not empty.
        let has_known_ranges = |kind| kind == Kind::Port || allocations.addresses.usage().next().is_some();
        let mut faults = Vec::new();
        for pool in &self.definitions {
            for range in pool.ranges.iter().filter(|range| has_known_ranges(range.kind)) {
                if !range.is_covered_by(allocations) {
                    let text = format!("{} is in no {}", range.text, range.covering_kind());
                    faults.push(PoolFault { pool: pool.name.clone(), text });
                }
            }
        }
        for kind in Kind::ALL.into_iter().filter(|kind| has_known_ranges(*kind)) {
            faults.extend(self.uncovered_reservations(kind, allocations).map(|(value, reserved)| {
                PoolFault {
                    pool: self.name(reserved.pool).to_owned(),
                    text: unusable_reservation_message(value, &reserved.owner),
                }
            }));
        }
        faults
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
        for (value, Reserved { pool, owner, .. }) in self.uncovered_reservations(kind, allocations) {
            let pool = self.name(*pool);
            descriptions.push(format!("{value}, which ServicePool {pool} reserves for Service {owner}"));
        }
        descriptions
    }

    fn uncovered_reservations(
        &self,
        kind: Kind,
        allocations: &Allocations,
    ) -> impl Iterator<Item = (Value, &Reserved)> {
        entries_of_kind(&self.reserved, kind)
            .flat_map(|(key, all)| all.iter().map(move |reserved| (key, reserved)))
            .filter_map(move |(key, reserved)| Some((Value::from_key(kind, key)?, reserved)))
            .filter(|(value, _)| !is_usable(*value, allocations))
    }
}
