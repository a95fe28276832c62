//! Explains why a pool or the ranges have no value for a Service.

use std::collections::BTreeSet;

use rand::Rng;

use super::wanted::Reuse;
use super::{Chooser, Wanted};
use crate::error::ChoiceError;
use crate::pools::Withheld;
use crate::pools::tied::{RESERVED_PORTS, describe_mismatch};
use crate::pools::{MAX_NAMED_POOLS, PoolId, PoolRefusal, Value, keys_of_kind};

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
        let values = self.pools.availability_of(pool, kind, wanted.ranges(), self.now).unwrap_or_default();
        let (used, total) = (values.total_used(), values.usable);
        let losses = self.pools.describe_losses(pool, kind).take(MAX_NAMED_POOLS);
        let losses = losses.fold(String::new(), |text, loss| text + "; " + &loss);
        if total == 0 {
            let message =
                format!("ServicePool {name} has no usable {noun} (see its Ready condition{losses})");
            return Shortage { message, pending: false, pools: Vec::new() };
        }

        let Withheld { reserved, cooling, .. } = values.withheld;
        let [held, leaked] = self.count_in_flight(wanted, pool);
        let planned = values.total_free().saturating_sub(held + leaked);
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

    /// How many free values of a pool were chosen for other requests in flight, and how many further ones have probably leaked.
    fn count_in_flight(&self, wanted: Wanted<'_>, pool: PoolId) -> [u64; 2] {
        let (pools, kind) = (self.pools, wanted.kind());
        let is_free = |value: &Value| {
            value.kind() == kind
                && pools.pool_containing(*value) == Some(pool)
                && wanted.is_free(*value)
                && pools.why_withheld(*value, self.now).is_none()
        };
        let held = keys_of_kind(&pools.holds, kind).filter_map(|key| Value::from_key(kind, key));
        let leaked: BTreeSet<Value> =
            self.hints.leaked.iter().copied().filter(|value| !pools.is_held(*value)).collect();
        [held.filter(is_free).count() as u64, leaked.into_iter().filter(is_free).count() as u64]
    }

    /// Explains why this Service gets no value although the ranges have unallocated values. Returns `None` if nothing withholds a value,
    /// because the planner has its own message for that case.
    pub(super) fn range_shortage(&self, wanted: Wanted<'_>) -> Option<Shortage> {
        let kind = wanted.kind();
        let (mut used, mut unallocated) = (0, 0_u64);
        for (.., set) in wanted.ranges().all_segments(kind) {
            used += set.taken();
            unallocated = unallocated.saturating_add(set.free());
        }
        let own_pool = self.membership().pool(kind);
        let largest =
            self.pools.largest_withholder(kind, wanted.ranges(), self.now, |id| Some(id) != own_pool);
        if largest.is_none() && (unallocated == 0 || self.is_unrestricted()) {
            return None;
        }
        let withheld = match unallocated {
            0 => String::new(),
            _ => format!(
                ", and {unallocated} are reserved, cooling down, in exclusive ServicePools or being allocated"
            ),
        };
        let remedy = largest.map_or_default(|largest| format!("; {largest}; change it, or add a range"));
        Some(Shortage {
            message: format!(
                "range is full: {used} {} are used{withheld}{}{remedy}",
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
