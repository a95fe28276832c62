//! Why a pool does not give a value.
//!
//! Owns the texts that a user sees. It never decides anything.

use crate::service_key::ServiceKey;
use crate::value::{Seconds, Value};

/// Why a pool does not give a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PoolRefusal {
    /// Kept for another Service.
    #[error("{value} is reserved for Service {owner} by ServicePool {pool}")]
    Reserved {
        /// The value.
        value: Value,
        /// For whom.
        owner: ServiceKey,
        /// By which pool.
        pool: String,
    },
    /// Given back a short time ago.
    #[error("{value} was released {}and is cooling down in ServicePool {pool} for another {left}s", by(.owner.as_ref()))]
    Cooling {
        /// The value.
        value: Value,
        /// Who gave it back, where that is known.
        owner: Option<ServiceKey>,
        /// The pool.
        pool: String,
        /// For how long.
        left: Seconds,
    },
    /// In a pool that is for others alone.
    #[error("{value} is in ServicePool {pool}, which is exclusive to other Services")]
    Exclusive {
        /// The value.
        value: Value,
        /// The pool.
        pool: String,
    },
    /// Not in the Service's own pool.
    #[error("{value} is outside of ServicePool {pool}, which selects this Service and forbids fallback")]
    Outside {
        /// The value.
        value: Value,
        /// The pool.
        pool: String,
    },
    /// Nothing left, and nothing from elsewhere.
    #[error("ServicePool {pool} has no free values and forbids fallback")]
    Full {
        /// The pool.
        pool: String,
    },
}

impl PoolRefusal {
    pub(crate) fn pool(&self) -> &str {
        let (Self::Reserved { pool, .. }
        | Self::Cooling { pool, .. }
        | Self::Exclusive { pool, .. }
        | Self::Outside { pool, .. }
        | Self::Full { pool }) = self;
        pool
    }
}

fn by(owner: Option<&ServiceKey>) -> String {
    owner.map(|owner| format!("by Service {owner} ")).unwrap_or_default()
}
