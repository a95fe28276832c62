//! Chooses a value that was used before: by the same Service, by an earlier attempt of its request, or by a request that failed.
//!
//! A value is *held* while it has been chosen for a request whose Service is not stored yet. It has *leaked* if the API server allocated it
//! for a request that failed, and has not freed it.

use std::cmp::Reverse;

use rand::Rng;
use rand::seq::IteratorRandom as _;

use super::wanted::Reuse;
use super::{Chooser, Wanted};
use crate::pools::ports::Fit;
use crate::pools::{PoolId, Value};

impl<R: Rng> Chooser<'_, R> {
    /// Whether a value that the Service had before can return to it. The value must be listed by `pool`. If `pool` is `None`, because the
    /// Service has no pool or a full one, the value must still be cooling down for the Service.
    fn can_return(&self, wanted: Wanted<'_>, pool: Option<PoolId>, value: Value) -> bool {
        let is_cooling = || self.pools.is_cooling_for(value, &self.service, self.now);
        pool.map_or_else(is_cooling, |pool| self.pools.lists(pool, value)) && self.is_permitted(wanted, value)
    }

    /// An address that a deleted Service of the same name has not released yet.
    pub(super) fn inherited_value(&self, wanted: Wanted<'_>, pool: Option<PoolId>) -> Option<Value> {
        self.hints.inherited.iter().copied().find(|value| {
            value.kind() == wanted.kind()
                && wanted.reusability_of(*value, &self.service) != Reuse::NotApplicable
                && self.can_return(wanted, pool, *value)
        })
    }

    /// Searches for a value that was released by a Service of the same name, and that [can return](Self::can_return).
    ///
    /// [`Fit`] rates how well a value's earlier use matches the port that needs a node port now. The best fit wins, and the most recent
    /// release breaks a tie. Returns `None` if no value fits at least as well as `worst_fit`.
    pub(super) fn previous_value(
        &self,
        wanted: Wanted<'_>,
        pool: Option<PoolId>,
        worst_fit: Fit,
    ) -> Option<Value> {
        let kind = wanted.kind();
        let all = self.pools.cooling.values();
        let released =
            all.flat_map(|cooling| cooling.released_by(&self.service, kind).map(move |key| (cooling, key)));
        let candidates = released.filter_map(|(cooling, key)| {
            let (value, release) = (Value::from_key(kind, key)?, cooling.get(kind, key)?);
            // For a while after its release (the cool-down), only this Service can get the value. So if the value is held during that time,
            // it is held for this Service.
            let is_held_for_another = !cooling.is_cooling(release, self.now) && self.pools.is_held(value);
            let is_usable = !is_held_for_another
                && !self.hints.leaked.contains(&value)
                && wanted.reusability_of(value, &self.service) == Reuse::Available
                && self.can_return(wanted, pool, value);
            is_usable.then(|| {
                let fit = self.ports.fit_of_released(wanted.target(), &release.port_use);
                (fit, Reverse(release.at), release.position, value)
            })
        });
        candidates.min().filter(|(fit, ..)| *fit <= worst_fit).map(|(.., value)| value)
    }

    /// A node port that this update frees by removing an entry from `spec.ports`. It must be unreserved and in `pool`. Reusing that node
    /// port lets a Service replace a port even if the pool is full.
    pub(super) fn vacated_node_port(&self, wanted: Wanted<'_>, pool: PoolId) -> Option<Value> {
        let is_vacated = |node_port: &u16| {
            let value = Value::Port(*node_port);
            wanted.reusability_of(value, &self.service) == Reuse::Available
                && self.pools.pool_containing(value) == Some(pool)
                && !self.ports.changes_purpose(wanted.target(), *node_port)
                && self.pools.reserving_pool(&self.service, value, self.now).is_none()
                && self.is_permitted(wanted, value)
        };
        self.ports.stored().find(is_vacated).map(Value::Port)
    }

    /// The first of `values` that is free and permitted. `accepts_pool` is called with the pool that contains a value.
    pub(super) fn first_suitable(
        &self,
        values: &[Value],
        wanted: Wanted<'_>,
        accepts_pool: impl Fn(Option<PoolId>) -> bool,
    ) -> Option<Value> {
        values.iter().copied().find(|value| self.is_suitable(wanted, *value, &accepts_pool))
    }

    /// The last resort: a value that the API server has probably leaked. The server may have freed the value by now, or may not have leaked
    /// it after all.
    pub(super) fn leaked_value(
        &mut self,
        wanted: Wanted<'_>,
        accepts_pool: impl Fn(Option<PoolId>) -> bool,
    ) -> Option<Value> {
        let mut candidates = self.hints.leaked.clone();
        candidates
            .retain(|value| self.is_suitable(wanted, *value, &accepts_pool) && !self.pools.is_held(*value));
        candidates.into_iter().choose(self.rng)
    }

    fn is_suitable(
        &self,
        wanted: Wanted<'_>,
        value: Value,
        accepts_pool: impl Fn(Option<PoolId>) -> bool,
    ) -> bool {
        value.kind() == wanted.kind()
            && accepts_pool(self.pools.pool_containing(value))
            && wanted.is_free(value)
            && self.is_permitted(wanted, value)
    }
}
