//! Describes an allocation: the field, the value, where it comes from, and why.
//!
//! The allocation controller, the lab and the webhook all log this description, and the `explain` command uses its [`Origin`].
//!
//! The lower *band* is the first part of a range or pool, which automatic allocation uses last. The upper band is the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use k8s_openapi::api::core::v1::Service;

use super::segments::Ranges as _;
use super::{Band, FieldValue, Kind, Origin, Policy, PoolId, Value, fields_of};
use crate::service_key::ServiceKey;

/// Why a Service got a value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// The client specified the value.
    Requested,
    /// A pool reserves the value for the Service.
    Reserved,
    /// The Service gets back a value that it released earlier. The pool kept the value for it for a while (the cool-down).
    Returned,
    /// An update keeps the value. [`Policy::describe`] does not see the stored Service, so its caller must set this reason.
    Kept,
    /// The value was free in the Service's pool.
    Pool,
    /// The Service's pool had no available value, and allows fallback.
    Fallback {
        /// The name of the pool.
        pool: String,
        /// Whether the pool has values of this kind in a usable range. If so, the fallback happened because the pool is full.
        is_usable: bool,
    },
    /// The Service has no pool for this kind of value.
    SharedRange,
}

impl Reason {
    /// The value of the log field `rule`.
    pub const fn rule(&self) -> &'static str {
        match self {
            Self::Requested => "Requested",
            Self::Reserved => "Reservation",
            Self::Returned => "CoolDown",
            Self::Kept => "Kept",
            Self::Pool => "Pool",
            Self::Fallback { .. } => "PoolFallback",
            Self::SharedRange => "SharedRange",
        }
    }
}

/// One allocation, displayed like `allocated healthCheckNodePort 32204 from the upper band of 30000-32767`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Allocated {
    /// The value and its field.
    pub subject: FieldValue,
    /// The pool or range from which the value was chosen, and the value's band in it.
    ///
    /// The origin is a pool if the value is in the Service's own pool, or if a pool reserves the value for the Service. Otherwise the
    /// origin is the range. The field is `None` for a value that is excluded or outside the ranges.
    pub origin: Option<Origin>,
    /// Why the Service got the value.
    pub reason: Reason,
    /// Whether the value was chosen from a lower band because the upper band was full. A band also counts as full if its free
    /// values are reserved, cooling down, in an exclusive pool or held for other requests.
    pub spilled: bool,
}

impl fmt::Display for Allocated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { subject, origin, reason, spilled } = self;
        let verb = if *reason == Reason::Kept { "kept" } else { "allocated" };
        match origin {
            Some(origin) => write!(f, "{verb} {subject} from {origin}")?,
            None => write!(f, "{verb} {subject} outside the ranges")?,
        }
        match reason {
            Reason::Requested => f.write_str(", as requested"),
            Reason::Reserved => f.write_str(", because it is reserved for this Service"),
            Reason::Returned => f.write_str(", because this Service had it before"),
            Reason::Fallback { pool, is_usable } => {
                let state = if *is_usable { "is full" } else { "has no usable value" };
                let spill = if *spilled { " and the upper band is full" } else { "" };
                write!(f, ", because ServicePool {pool} {state}{spill}")
            }
            Reason::Pool | Reason::SharedRange if *spilled => f.write_str(", because the upper band is full"),
            Reason::Pool | Reason::SharedRange | Reason::Kept => Ok(()),
        }
    }
}

impl Policy<'_> {
    /// Describes how `service` got `values`. A plan must already have filled in `service`. `requested` are the values that the client
    /// specified, and `namespace` has the labels of the Service's namespace.
    ///
    /// Call this before the plan is committed, because allocating a value ends its cool-down. The cost does not depend on the
    /// number of Services.
    pub fn describe(
        &self,
        service: &Service,
        namespace: &BTreeMap<String, String>,
        values: &[Value],
        requested: &[Value],
    ) -> Vec<Allocated> {
        let key = ServiceKey::of(service);
        let membership = self.pools.membership_of(service, namespace);
        let values: BTreeSet<&Value> = values.iter().collect();
        let describe = |subject: FieldValue| {
            let value = subject.value;
            let own_pool = membership.pool(value.kind());
            let reason = if requested.contains(&value) {
                Reason::Requested
            } else {
                self.reason(&key, own_pool, value)
            };
            let origin = self.origin(&key, own_pool, value);
            let spilled = origin.as_ref().is_some_and(|origin| origin.band == Some(Band::Lower))
                && self.tried_upper_band_first(&reason, own_pool, value.kind());
            Allocated { subject, origin, reason, spilled }
        };
        fields_of(service).into_iter().filter(|field| values.contains(&field.value)).map(describe).collect()
    }

    /// Why a Service got a value. The reasons are tested in the order in which [`super::Chooser`] tries its alternatives.
    fn reason(&self, service: &ServiceKey, own_pool: Option<PoolId>, value: Value) -> Reason {
        if self.pools.reserving_pool(service, value, self.now).is_some() {
            return Reason::Reserved;
        }
        if self.pools.last_owner(value) == Some(service) {
            return Reason::Returned;
        }
        match own_pool {
            None => Reason::SharedRange,
            Some(id) if self.pools.pool_containing(value) == Some(id) => Reason::Pool,
            Some(id) => Reason::Fallback {
                pool: self.pools.name(id).to_owned(),
                is_usable: self.pools.band_sizes(id, value.kind(), self.ledger) != [0, 0],
            },
        }
    }

    fn origin(&self, service: &ServiceKey, own_pool: Option<PoolId>, value: Value) -> Option<Origin> {
        let in_ranges = Origin::in_ranges(self.ledger, value)?;
        let pool = self.pools.reserving_pool(service, value, self.now).or(own_pool);
        if pool.is_some() && pool == self.pools.pool_containing(value) {
            return Origin::in_pool(self.pools, self.ledger, value);
        }
        Some(in_ranges)
    }

    /// Whether the chooser searched an upper band before it chose a value for this `reason`. This is false if `lowerBand` is so large that
    /// there is no upper band.
    fn tried_upper_band_first(&self, reason: &Reason, own_pool: Option<PoolId>, kind: Kind) -> bool {
        match (reason, own_pool) {
            (Reason::Pool, Some(id)) => {
                matches!(self.pools.band_sizes(id, kind, self.ledger), [_, upper] if upper > 0)
            }
            (Reason::Fallback { .. } | Reason::SharedRange, _) => {
                !self.ledger.band_segments(kind, Band::Upper).is_empty()
            }
            _ => false,
        }
    }
}
