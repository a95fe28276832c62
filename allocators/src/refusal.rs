//! Why a ServicePool denies a Service a value, and the messages that the user sees.
//!
//! The rules themselves are in `pools`.

use crate::service_key::OtherService;
use crate::value::{Seconds, Value};

/// The way out if a pool is full and forbids fallback.
pub(crate) const FULL_POOL_REMEDY: &str = "add a range to it or allow fallback";

/// Why a ServicePool denies a Service a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PoolRefusal {
    /// The value is reserved for another Service.
    #[error("{value} is reserved for {owner} by ServicePool {pool}")]
    Reserved {
        /// The value.
        value: Value,
        /// The Service that it is reserved for.
        owner: OtherService,
        /// The pool that has the reservation.
        pool: String,
    },
    /// The value was released recently, and is in its cool-down: the period for which the pool keeps it for its previous Service.
    #[error("{value} was released {}and is cooling down in ServicePool {pool} for another {left}s", by_owner(.owner.as_ref()))]
    Cooling {
        /// The value.
        value: Value,
        /// The Service that released it, if that is known.
        owner: Option<OtherService>,
        /// The pool.
        pool: String,
        /// The time until the cool-down ends.
        left: Seconds,
    },
    /// The value is in an exclusive pool that does not select the Service.
    #[error("{value} is in ServicePool {pool}, which is exclusive to other Services")]
    Exclusive {
        /// The value.
        value: Value,
        /// The pool.
        pool: String,
    },
    /// The value is outside the Service's pool, which forbids fallback.
    #[error("{value} is outside of ServicePool {pool}, which selects this Service and forbids fallback")]
    Outside {
        /// The value.
        value: Value,
        /// The pool.
        pool: String,
    },
    /// The Service's pool has no free value, and forbids fallback.
    #[error("ServicePool {pool} has no free values and forbids fallback")]
    Full {
        /// The pool.
        pool: String,
    },
}

impl PoolRefusal {
    /// The message that rejects a request. It includes the way out.
    pub(crate) fn rejection(&self) -> String {
        let remedy = match self {
            Self::Reserved { .. } => "request another value, or remove the reservation",
            Self::Cooling { .. } => {
                "wait, request another value, shorten that pool's coolDownSeconds, or reserve it for this Service in that pool"
            }
            Self::Exclusive { .. } => {
                "request another value, make the pool select this Service, or reserve it for this Service in that pool"
            }
            Self::Outside { .. } => "request a value of that pool or none, or allow fallback",
            Self::Full { .. } => FULL_POOL_REMEDY,
        };
        format!("{self}; {remedy}")
    }

    /// The name of the pool.
    pub(crate) fn pool(&self) -> &str {
        let (Self::Reserved { pool, .. }
        | Self::Cooling { pool, .. }
        | Self::Exclusive { pool, .. }
        | Self::Outside { pool, .. }
        | Self::Full { pool }) = self;
        pool
    }
}

/// `by Service namespace/name `, or nothing if the owner is not known.
fn by_owner(owner: Option<&OtherService>) -> String {
    owner.map_or_default(|owner| format!("by {owner} "))
}
