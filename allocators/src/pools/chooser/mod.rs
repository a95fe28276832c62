//! Chooses the values of one Service. [`Chooser`] tries these alternatives in order, and takes the first available value:
//!
//! | Choice | Module |
//! | --- | --- |
//! | A value that is reserved for the Service | `reserved` |
//! | A value from the Service's pool, if the Service had that value before or it was already chosen for this request | `reuse` |
//! | A free value of its pool: the upper band, the lower band, and then a value whose cool-down has ended | `free` |
//! | If the Service has no pool or its pool allows fallback, any value that is cooling down for it | `reuse` |
//! | On the same condition, a free value of the shared ranges | `free` |
//! | A value that the API server has probably *leaked*: allocated for a failed request and not freed | `reuse` |
//! | For a system Service, a free value of an exclusive pool | `free` |
//!
//! If no value is available, `shortage` explains why.
//!
//! * The *shared ranges* are the values outside all pools, and the values of other pools that are not exclusive.
//! * The lower *band* is the first part of a pool or range, and the upper band is the rest.
//! * A *cool-down* is the period for which a pool keeps a released value for the Service that had it.

mod free;
mod hints;
mod reserved;
mod reuse;
mod shortage;
mod wanted;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Service, ServicePort};
use rand::Rng;

use self::hints::NO_HINTS;
use self::shortage::Failure;
use self::wanted::Wanted;
use super::ports::{Fit, ServicePorts};
use super::{Key, Membership, PoolId, PoolRefusal, Pools, Seconds, Selection, Value};
use crate::error::{AddressError, ChoiceError};
use crate::ip::AddressLedger;
use crate::plan::Source;
use crate::port::{PortError, PortLedger};
use crate::prefix::Family;
use crate::refusal::FULL_POOL_REMEDY;
use crate::service_key::ServiceKey;

pub use self::hints::Hints;
pub use self::shortage::Shortage;

/// A choice is repeated at most this many times to avoid a value that the API server may still hold.
const MAX_RETRIES: usize = 8;

/// A [`Source`] that applies ServicePools.
pub struct Chooser<'a, R> {
    pools: &'a Pools,
    service: ServiceKey,
    selection: Selection,
    ports: ServicePorts,
    hints: &'a Hints,
    possibly_held_for: &'a dyn Fn(Value) -> Duration,
    /// The requested values that the planner does not check.
    trusted: BTreeSet<Value>,
    now: Seconds,
    rng: &'a mut R,
    /// Why a value could not be chosen, or had to come from outside the Service's pool.
    shortage: Option<Shortage>,
}

impl<'a, R: Rng> Chooser<'a, R> {
    /// Creates a chooser for `service`. `namespace` has the labels of the Service's namespace.
    pub fn new(
        pools: &'a Pools,
        service: &Service,
        namespace: &BTreeMap<String, String>,
        now: Seconds,
        rng: &'a mut R,
    ) -> Self {
        Self {
            pools,
            service: ServiceKey::of(service),
            selection: pools.selection(service.metadata.labels.as_ref(), namespace),
            ports: ServicePorts::of(service),
            hints: &NO_HINTS,
            possibly_held_for: &|_| Duration::ZERO,
            trusted: BTreeSet::new(),
            now,
            rng,
            shortage: None,
        }
    }

    /// Makes the chooser treat the Service as an update of `old`. `None` stands for a create.
    #[must_use]
    pub fn replacing(self, old: Option<&Service>) -> Self {
        Self { ports: self.ports.replacing(old), ..self }
    }

    /// Takes requests in flight into account.
    #[must_use]
    pub fn with_hints(self, hints: &'a Hints) -> Self {
        Self { hints, ..self }
    }

    /// If `is_exempt` is true, treats the Service as a [system Service](super::is_system_service), which no pool rejects.
    #[must_use]
    pub fn exempt_if(mut self, is_exempt: bool) -> Self {
        self.selection.is_exempt = is_exempt;
        self
    }

    /// Prefers values that have not been used recently. A slow request may still hold a value that looks free, and no watch shows when
    /// kube-apiserver frees a node port. The function says for how much longer that is possible.
    #[must_use]
    pub(crate) fn avoiding(self, possibly_held_for: &'a dyn Fn(Value) -> Duration) -> Self {
        Self { possibly_held_for, ..self }
    }

    /// Leaves the checking of these requested values to the caller; see [`Source::checks_request`].
    #[must_use]
    pub(crate) fn trusting(self, values: Vec<Value>) -> Self {
        Self { trusted: values.into_iter().collect(), ..self }
    }

    /// The Service's pools.
    pub fn membership(&self) -> Membership {
        self.selection.membership
    }

    /// Why a value could not be chosen, or had to come from outside the Service's pool. Returns `None` if there was no shortage.
    pub fn shortage(&self) -> Option<&Shortage> {
        self.shortage.as_ref()
    }

    /// Draws several values if necessary, and returns the one that was used longest ago.
    fn choose_least_recently_used(&mut self, wanted: Wanted<'_>) -> Result<Option<Value>, Failure> {
        let possibly_held_for = self.possibly_held_for;
        let risk = |value: &Option<Value>| value.map_or_default(possibly_held_for);
        let mut best = self.choose(wanted)?;
        for _ in 0..MAX_RETRIES {
            if risk(&best).is_zero() {
                break;
            }
            best = std::cmp::min_by_key(best, self.choose(wanted)?, risk);
        }
        Ok(best)
    }

    /// Chooses one value. Returns `None` if the ranges are full, and an error if the remaining values are withheld from the Service.
    fn choose(&mut self, wanted: Wanted<'_>) -> Result<Option<Value>, Failure> {
        if self.is_unrestricted()
            && let Some(value) = wanted.choose_from_ranges(self.rng)
        {
            return Ok(Some(value));
        }
        let skip_lists = self.hints.skip_lists(wanted);
        if let Some(value) = self.reserved_value(wanted)? {
            return Ok(Some(value));
        }
        if let Some(pool) = self.membership().pool(wanted.kind()) {
            if let Some(value) = self.choose_from_pool(wanted, pool, &skip_lists) {
                return Ok(Some(value));
            }
            let shortage = self.pool_shortage(wanted, pool);
            if !self.pools.allows_fallback(pool) && !self.selection.is_system(&self.service) {
                return self.choose_without_fallback(wanted, pool, shortage).map(Some);
            }
            self.record_shortage(shortage);
        }
        let mut chosen = self.choose_from_shared_ranges(wanted, &skip_lists);
        if chosen.is_none() && self.selection.is_system(&self.service) {
            chosen = skip_lists.iter().find_map(|skip| self.free_shared_value(wanted, skip, |_| true));
        }
        if chosen.is_none()
            && let Some(shortage) = self.range_shortage(wanted)
        {
            return Err(self.record_failure(None, shortage));
        }
        Ok(chosen)
    }

    fn choose_from_pool(
        &mut self,
        wanted: Wanted<'_>,
        pool: PoolId,
        skip_lists: &[Vec<Key>],
    ) -> Option<Value> {
        // A value that the Service had before comes first if it suits this port (see `Fit`), and last otherwise.
        self.inherited_value(wanted, Some(pool))
            .or_else(|| self.previous_value(wanted, Some(pool), Fit::SamePosition))
            .or_else(|| {
                self.first_suitable(&self.hints.preferred, wanted, |value_pool| value_pool == Some(pool))
            })
            .or_else(|| {
                skip_lists.iter().find_map(|skip| {
                    self.free_pool_value(wanted, pool, skip)
                        .or_else(|| self.expired_value(wanted, pool, skip))
                })
            })
            .or_else(|| self.vacated_node_port(wanted, pool))
            .or_else(|| self.previous_value(wanted, Some(pool), Fit::Unrelated))
    }

    /// Handles a full pool that forbids fallback. Trying a value that has probably leaked is better than a certain rejection.
    fn choose_without_fallback(
        &mut self,
        wanted: Wanted<'_>,
        pool: PoolId,
        shortage: Shortage,
    ) -> Result<Value, Failure> {
        if let Some(value) = self.leaked_value(wanted, |value_pool| value_pool == Some(pool)) {
            self.record_shortage(shortage);
            return Ok(value);
        }
        let message = format!("{}; the pool forbids fallback, so {FULL_POOL_REMEDY}", shortage.message);
        let refusal = PoolRefusal::Full { pool: self.pools.name(pool).to_owned() };
        Err(self.record_failure(Some(refusal), Shortage { message, ..shortage }))
    }

    /// Chooses among the values that are cooling down for the Service, in no pool, or in another pool that is not exclusive.
    fn choose_from_shared_ranges(&mut self, wanted: Wanted<'_>, skip_lists: &[Vec<Key>]) -> Option<Value> {
        let (pools, hints) = (self.pools, self.hints);
        let own_pool = self.membership().pool(wanted.kind());
        let is_shared_pool = |pool: PoolId| Some(pool) != own_pool && !pools.definition(pool).exclusive;
        let is_shared = |value_pool: Option<PoolId>| value_pool.is_none_or(is_shared_pool);
        self.inherited_value(wanted, None)
            .or_else(|| self.previous_value(wanted, None, Fit::SamePosition))
            .or_else(|| self.first_suitable(&hints.preferred, wanted, is_shared))
            .or_else(|| {
                skip_lists.iter().find_map(|skip| {
                    let mut shared_pools =
                        pools.ids().chain(pools.unpooled).filter(|pool| is_shared_pool(*pool));
                    self.free_shared_value(wanted, skip, is_shared_pool)
                        .or_else(|| shared_pools.find_map(|pool| self.expired_value(wanted, pool, skip)))
                        .or_else(|| self.first_suitable(&hints.rolled_back, wanted, is_shared))
                })
            })
            .or_else(|| self.previous_value(wanted, None, Fit::Unrelated))
            .or_else(|| {
                self.leaked_value(wanted, |value_pool| value_pool == own_pool || is_shared(value_pool))
            })
    }

    /// Whether the rules of all pools let the value be chosen for `wanted`.
    fn is_permitted(&self, wanted: Wanted<'_>, value: Value) -> bool {
        self.pools.check(&self.service, Some(&self.selection), value, self.now).is_ok()
            && !self.is_for_another_port(wanted.target(), value)
    }

    /// Whether values can be chosen directly from the ranges, because there is no pool and no request in flight to consider.
    fn is_unrestricted(&self) -> bool {
        let Hints { preferred, avoided, leaked, .. } = self.hints;
        self.pools.is_empty()
            && self.pools.holds.is_empty()
            && preferred.is_empty()
            && avoided.is_empty()
            && leaked.is_empty()
    }
}

impl<R: Rng> Source for Chooser<'_, R> {
    fn choose_address(
        &mut self,
        ledger: &AddressLedger,
        family: Family,
    ) -> Result<IpAddr, ChoiceError<AddressError>> {
        match self
            .choose_least_recently_used(Wanted::Address(ledger, family))
            .map_err(|failure| failure.into_error(AddressError::Full))?
        {
            Some(Value::Address(address)) => Ok(address),
            _ => Err(AddressError::Full.into()),
        }
    }

    fn choose_port(
        &mut self,
        target: Option<&ServicePort>,
        ledger: &PortLedger,
        except: &[u16],
    ) -> Result<u16, ChoiceError<PortError>> {
        match self
            .choose_least_recently_used(Wanted::Port { ledger, target, except })
            .map_err(|failure| failure.into_error(PortError::Full))?
        {
            Some(Value::Port(port)) => {
                // Recording a choice scans all ports of the Service. It is skipped for a Service without reservations, because only the
                // choice of a reserved value depends on earlier choices.
                if self.pools.has_reservations(&self.service) {
                    self.ports.assign(target, port);
                }
                Ok(port)
            }
            _ => Err(PortError::Full.into()),
        }
    }

    fn suits_port(&self, target: Option<&ServicePort>, node_port: u16) -> bool {
        let value = Value::Port(node_port);
        let tied = self.tied_values(target);
        tied.first().map_or_else(|| !self.is_for_another_port(target, value), |first| *first == value)
    }

    fn tied_node_port(&self, port: &ServicePort) -> Option<u16> {
        self.pools.own_tie(&self.service, Some(port), self.now)
    }

    fn checks_request(&self, value: Value) -> bool {
        !self.trusted.contains(&value)
    }

    fn admit_address(&self, address: IpAddr) -> Result<(), AddressError> {
        Ok(self.pools.admit(&self.service, &self.selection, Value::Address(address), self.now)?)
    }

    fn admit_port(&self, port: u16) -> Result<(), PortError> {
        Ok(self.pools.admit(&self.service, &self.selection, Value::Port(port), self.now)?)
    }
}
