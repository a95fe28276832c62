//! Says why a value that no Service has is not free. Every view takes the state of such a value from here.

use k8s_openapi::jiff::Timestamp;
use service_api::crds::servicepool::MAX_COOLING;

use super::segments::Ranges;
use super::{Kind, Policy, PoolId, Pools, Seconds, Value};
use crate::ServiceKey;
use crate::segments::Mode;

/// Why a new Service cannot get an unallocated value by requesting it, even if the value's pool selects that Service. The messages are for
/// administrators, so they name Services of any namespace.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// A pool reserves the value.
    #[error("{description}")]
    Reserved {
        /// The Service that it is reserved for.
        owner: ServiceKey,
        /// See [`Pools::describe_reservation`].
        description: String,
    },
    /// The value was released recently.
    #[error("cooling down{} until {until} because of {keeper}", .owner.as_ref().map_or_default(|owner| format!(" for Service {owner}")))]
    Cooling {
        /// The Service that released it, if that is known.
        owner: Option<ServiceKey>,
        /// The kind and the name of the pool whose cool-down applies.
        keeper: String,
        /// The end of the cool-down.
        until: Timestamp,
    },
    /// The status of this pool does not list all values that are cooling down.
    #[error("possibly cooling down, because the status of {0} lists only the latest {MAX_COOLING} releases")]
    MaybeCooling(String),
    /// This ServicePool keeps the Services that could otherwise get the value to its own values.
    #[error("outside of ServicePool {0}, which forbids fallback and selects every eligible Service")]
    Confined(String),
    /// The ranges that contain the value are not ready, or are being deleted.
    #[error("its range is not ready or is being deleted")]
    NotReady,
    /// The value is excluded, in no range, or of an IP family that the cluster lacks.
    #[error("outside the usable ranges")]
    OutOfRange,
    /// A load balancer pool lists the address, but never assigns it for this reason.
    #[error("{0}")]
    Excluded(String),
}

impl Policy<'_> {
    /// Why an unallocated cluster IP or node port is not free, or `None` if it is.
    pub fn why_unavailable(&self, value: Value) -> Option<Unavailable> {
        match self.why_closed(value) {
            closed @ Some(Unavailable::NotReady | Unavailable::OutOfRange) => closed,
            closed => self.pools.why_withheld(value, self.now).or(closed),
        }
    }

    /// Like [`Self::why_unavailable`], but only for the causes that apply to a whole run of values.
    pub fn why_closed(&self, value: Value) -> Option<Unavailable> {
        let (pools, (kind, key)) = (self.pools, value.kind_and_key());
        let mode = self.ledger.segments_of(kind).mode(key).filter(|_| self.ledger.supports(kind));
        match (mode, pools.pool_confining(kind, pools.pool_at(kind, key))) {
            (None, _) => Some(Unavailable::OutOfRange),
            (Some(Mode::NotReady), _) => Some(Unavailable::NotReady),
            (_, Some(id)) => Some(Unavailable::Confined(pools.name(id).to_owned())),
            _ => pools.why_uncertain(value, self.now),
        }
    }
}

impl Pools {
    /// The reservation or the known cool-down of a value at `now`.
    pub fn why_withheld(&self, value: Value, now: Seconds) -> Option<Unavailable> {
        if let Some(reserved) = self.active_reservation(value, now) {
            return Some(Unavailable::Reserved {
                owner: reserved.owner.clone(),
                description: self.describe_reservation(value, now)?,
            });
        }
        let (left, owner) = self.cool_down_of(value, now)?;
        let until = Timestamp::from_second(now + left).unwrap_or(Timestamp::MAX);
        Some(Unavailable::Cooling { owner: owner.cloned(), keeper: self.keeper_of(value)?, until })
    }

    /// Each value for which [`Self::why_withheld`] has a result, with that result. An allocated value can still be reserved.
    pub fn withheld_values(&self, now: Seconds) -> impl Iterator<Item = (Value, Unavailable)> {
        let cooling = self.cooling.values().flat_map(move |cooling| cooling.cooling_at(now));
        let keys = self.reserved.keys().copied().chain(cooling.map(|(kind, key, _)| (kind, key)));
        keys.filter_map(|(kind, key)| Value::from_key(kind, key))
            .filter_map(move |value| Some((value, self.why_withheld(value, now)?)))
    }

    /// [`Unavailable::MaybeCooling`], if that applies to the value.
    pub(crate) fn why_uncertain(&self, value: Value, now: Seconds) -> Option<Unavailable> {
        let (kind, key) = value.kind_and_key();
        let (pool, keeper) = self.pool_and_keeper(kind, key)?;
        let end = self.unlisted.get(&(pool, kind))?.saturating_add(self.definition(keeper).cool_down);
        (now < end).then(|| Unavailable::MaybeCooling(self.title(pool)))
    }

    /// The pool that selects every Service, if neither it nor a pool before it allows fallback.
    pub(super) fn confining_pool(&self, kind: Kind) -> Option<PoolId> {
        let mut strict = self
            .ids()
            .filter(|id| self.definition(*id).has(kind))
            .take_while(|id| !self.allows_fallback(*id));
        strict.find(|id| self.definition(*id).selects_every_service())
    }

    /// The pool that keeps every Service from the values of `pool`, or from those outside all pools.
    pub(super) fn pool_confining(&self, kind: Kind, pool: Option<PoolId>) -> Option<PoolId> {
        let confining = self.confining_pool(kind).filter(|confining| self.is_confined(*confining, pool));
        confining.or_else(|| self.displacing_pool(kind, pool?))
    }

    /// The pool without fallback that takes all members of the exclusive pool `id`, so that no Service can get the values of `id`.
    pub(super) fn displacing_pool(&self, kind: Kind, id: PoolId) -> Option<PoolId> {
        let pool = Some(self.definition(id)).filter(|pool| pool.exclusive)?;
        let displacing = self.selectors.wider_than(&pool.required_labels).filter(|wider| {
            let other = self.definition(*wider);
            other.rank() < pool.rank()
                && other.has(kind)
                && !self.allows_fallback(*wider)
                && other.selects_all_of(pool)
        });
        let displacing = displacing.min_by_key(|wider| self.definition(*wider).rank())?;
        let lets_some_fall_back = self.ids().take_while(|earlier| *earlier != displacing).any(|earlier| {
            let other = self.definition(earlier);
            other.has(kind) && self.allows_fallback(earlier) && !other.selects_none_of(pool)
        });
        // The members of a later exclusive pool may request the values that it lists.
        let mut later = self.ids().skip_while(|earlier| *earlier != id).skip(1).map(|id| self.definition(id));
        let is_shared = later.any(|other| other.exclusive && other.overlaps(pool, kind));
        (!lets_some_fall_back && !is_shared).then_some(displacing)
    }

    /// [`Unavailable::Confined`], if that applies to the values of the pool `name`.
    pub fn why_confined(&self, name: &str, kind: Kind) -> Option<Unavailable> {
        let confining = self.pool_confining(kind, Some(self.id_of(name)?))?;
        Some(Unavailable::Confined(self.name(confining).to_owned()))
    }

    /// Whether the `confining` pool keeps every Service from the values of `pool`, or from those outside all pools.
    pub(super) fn is_confined(&self, confining: PoolId, pool: Option<PoolId>) -> bool {
        pool.is_none_or(|pool| self.definition(pool).rank() > self.definition(confining).rank())
    }
}
