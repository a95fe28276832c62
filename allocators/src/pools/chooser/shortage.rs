//! Explains why a pool or the ranges have no value for a Service.

use std::collections::BTreeSet;

use rand::Rng;

use super::wanted::Reuse;
use super::{Chooser, Wanted};
use crate::error::ChoiceError;
use crate::pools::tied::{RESERVED_PORTS, describe_mismatch};
use crate::pools::{Key, MAX_NAMED_POOLS, PoolId, PoolRefusal, Value, keys_of_kind};

/// Why a Service did not get a value from its reservation, its pool or the ranges.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shortage {
    /// The cause, with counts, for the user.
    pub message: String,
    /// Whether values are set aside for requests in flight, so that a retry may succeed shortly.
    pub pending: bool,
    /// The names of the pools that had no available value, starting with the pool that was tried last.
    pub pools: Vec<String>,
}

/// Why the chooser has no value for a Service, although not all values are allocated.
pub(super) struct Failure {
    /// The rule that rejects the Service. Without one, the ranges count as full.
    refusal: Option<PoolRefusal>,
    message: String,
}

impl Failure {
    pub(super) fn into_error<E: From<PoolRefusal>>(self, full: E) -> ChoiceError<E> {
        ChoiceError { cause: self.refusal.map_or(full, E::from), details: Some(self.message) }
    }
}

/// How many unallocated values of a pool cannot be chosen, for each cause. A value counts only for the first cause that applies.
struct WithheldCounts {
    reserved: u64,
    /// Recently released, and still kept for the Service that had them.
    cooling: u64,
    /// Chosen for another request in flight.
    held: u64,
    /// Probably allocated by the API server for a failed request, and not freed yet.
    leaked: u64,
}

impl<R: Rng> Chooser<'_, R> {
    /// Records a shortage. If the Service has already had a shortage for another value, the two shortages are merged and the later message
    /// is kept.
    pub(super) fn record_shortage(&mut self, mut shortage: Shortage) {
        if let Some(mut earlier) = self.shortage.take() {
            shortage.pending |= earlier.pending;
            earlier.pools.retain(|pool| !shortage.pools.contains(pool));
            shortage.pools.extend(earlier.pools);
        }
        self.shortage = Some(shortage);
    }

    /// Records a shortage that leaves the Service without a value.
    pub(super) fn record_failure(&mut self, refusal: Option<PoolRefusal>, shortage: Shortage) -> Failure {
        let message = shortage.message.clone();
        self.record_shortage(shortage);
        Failure { refusal, message }
    }

    /// Explains why a pool has no value for this Service. The message counts the unavailable values for each cause.
    pub(super) fn pool_shortage(&self, wanted: Wanted<'_>, pool: PoolId) -> Shortage {
        let kind = wanted.kind();
        let (name, noun) = (self.pools.name(pool), kind.noun());
        let [(lower_used, lower_free), (upper_used, upper_free)] =
            self.pools.band_usage(pool, kind, wanted.ranges()).unwrap_or_default();
        let (used, unallocated) = (lower_used + upper_used, lower_free.saturating_add(upper_free));
        let total = used.saturating_add(unallocated);
        let losses = self.pools.describe_losses(pool, kind).take(MAX_NAMED_POOLS);
        let losses = losses.fold(String::new(), |text, loss| text + "; " + &loss);
        if total == 0 {
            let message =
                format!("ServicePool {name} has no usable {noun} (see its Ready condition{losses})");
            return Shortage { message, pending: false, pools: Vec::new() };
        }

        let WithheldCounts { reserved, cooling, held, leaked } = self.count_withheld(wanted, pool);
        let planned = unallocated.saturating_sub(reserved + cooling + held + leaked);
        let mut counts = vec![format!("{used} used, {reserved} reserved, {cooling} cooling down")];
        for (count, cause) in [
            (held, "held for other requests"),
            (leaked, "probably leaked by the API server"),
            (planned, "needed by other ports of this Service"),
        ] {
            counts.extend((count > 0).then(|| format!("{count} {cause}")));
        }
        let is_in_pool =
            |value: &Value| value.kind() == kind && self.pools.pool_containing(*value) == Some(pool);
        Shortage {
            message: format!(
                "ServicePool {name} has no free {noun} ({total} in total: {}{losses}){}{}",
                counts.join(", "),
                self.other_causes(wanted, name),
                self.own_reservations(wanted)
            ),
            pending: held > 0 || self.hints.unconfirmed.iter().any(is_in_pool),
            pools: vec![name.to_owned()],
        }
    }

    fn other_causes(&self, wanted: Wanted<'_>, pool: &str) -> String {
        self.pools.other_causes(pool, wanted.kind(), self.now, |value| !wanted.is_free(value))
    }

    /// The end of a message that names the Service's own reserved node ports, which are unused because they are tied to other ports. It is
    /// empty if there are none.
    fn own_reservations(&self, wanted: Wanted<'_>) -> String {
        let mut ties = self.pools.ties_of(&self.service, self.now);
        ties.retain(|tie| {
            let value = Value::Port(tie.node_port);
            wanted.reusability_of(value, &self.service) == Reuse::Available
                && self.is_for_another_port(wanted.target(), value)
        });
        if ties.is_empty() {
            return String::new();
        }
        format!(
            "; node ports are reserved for this Service, but the annotation {RESERVED_PORTS} ties them to other ports: {}",
            describe_mismatch(&ties, &self.ports.planned)
        )
    }

    fn count_withheld(&self, wanted: Wanted<'_>, pool: PoolId) -> WithheldCounts {
        let (pools, kind) = (self.pools, wanted.kind());
        let mut counted = BTreeSet::new();
        let mut count = |keys: &mut dyn Iterator<Item = Key>| {
            keys.filter(|key| pools.pool_at(kind, *key) == Some(pool))
                .filter_map(|key| Value::from_key(kind, key))
                .filter(|value| wanted.is_free(*value) && counted.insert(*value))
                .count() as u64
        };
        let cooling = pools.cooling_in(pool).flat_map(|cooling| cooling.cooling_at(self.now));
        let cooling = cooling.filter(|(entry_kind, ..)| *entry_kind == kind);
        let leaked = self.hints.leaked.iter().filter(|value| value.kind() == kind);
        WithheldCounts {
            reserved: count(&mut keys_of_kind(&pools.reserved, kind)),
            cooling: count(&mut cooling.map(|(_, key, _)| key)),
            held: count(&mut keys_of_kind(&pools.holds, kind)),
            leaked: count(&mut leaked.map(|value| value.kind_and_key().1)),
        }
    }

    /// Explains why this Service gets no value although the ranges have unallocated values. Returns `None` if all values are allocated,
    /// because the planner has its own message for that case.
    pub(super) fn range_shortage(&self, wanted: Wanted<'_>) -> Option<Shortage> {
        let kind = wanted.kind();
        let (mut used, mut unallocated) = (0, 0_u64);
        for (.., set) in wanted.ranges().all_segments(kind) {
            used += set.taken();
            unallocated = unallocated.saturating_add(set.free());
        }
        if unallocated == 0 {
            return None;
        }
        let has_unallocated = |id: &PoolId| {
            self.pools
                .band_usage(*id, kind, wanted.ranges())
                .is_some_and(|bands| bands.iter().any(|(_, free)| *free > 0))
        };
        let pools = self.pools.ids().filter(has_unallocated).take(MAX_NAMED_POOLS);
        let names: Vec<&str> = pools.map(|id| self.pools.name(id)).collect();
        let remedy = if names.is_empty() {
            String::new()
        } else {
            let causes: BTreeSet<String> = names.iter().map(|name| self.other_causes(wanted, name)).collect();
            format!(
                "; add a range, or change ServicePool {}{}",
                names.join(" or "),
                causes.into_iter().collect::<String>()
            )
        };
        Some(Shortage {
            message: format!(
                "range is full: {used} {} are used, and {unallocated} are reserved, cooling down, in exclusive ServicePools or being allocated{}{remedy}",
                kind.noun(),
                self.own_reservations(wanted)
            ),
            pending: keys_of_kind(&self.pools.holds, kind).next().is_some(),
            pools: Vec::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use k8s_openapi::api::core::v1::Service;

    use super::*;
    use crate::pools::Pools;

    #[test]
    fn record_shortage_names_each_pool_once_with_the_latest_first() {
        let (pools, mut rng) = (Pools::default(), rand::rng());
        let mut chooser = Chooser::new(&pools, &Service::default(), &BTreeMap::new(), 0, &mut rng);
        for pool in ["a", "b", "a"] {
            let pools = vec![pool.to_owned()];
            chooser.record_shortage(Shortage { message: String::new(), pending: false, pools });
        }
        assert_eq!(chooser.shortage().unwrap().pools, ["a", "b"]);
    }
}
