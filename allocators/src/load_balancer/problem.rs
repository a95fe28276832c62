//! Why a Service has no load balancer address, or why its current address breaks a rule.

use super::pool::Pool;

/// Why a Service has no address, or why its current address breaks a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// The requested addresses are invalid.
    InvalidRequest,
    /// The Service may not use any pool, or the pools that it may use have no addresses of its IP family.
    NoPool,
    /// The pools that the Service may use have no free address.
    PoolFull,
    /// The address is in no pool, or not in the requested pool.
    OutsideOfPools,
    /// The pool of the address does not select the Service.
    NotSelected,
    /// The address belongs to a node or a ServiceCIDR, or `avoidBuggyIPs` of its pool excludes it.
    AddressExcluded,
    /// The address is reserved for another Service, or is kept for a while for the Service that released it.
    AddressReserved,
    /// Another Service has the address, and the two Services do not have the same sharing key (the `allow-shared-ip` annotation).
    AddressInUse,
    /// Another Service with the same sharing key has the address, but their ports or traffic policies conflict.
    SharingConflict,
}

impl Reason {
    /// The value for the `reason` field of a condition or an Event.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::InvalidRequest => "InvalidRequest",
            Self::NoPool => "NoPool",
            Self::PoolFull => "PoolFull",
            Self::OutsideOfPools => "OutsideOfPools",
            Self::NotSelected => "NotSelected",
            Self::AddressExcluded => "AddressExcluded",
            Self::AddressReserved => "AddressReserved",
            Self::AddressInUse => "AddressInUse",
            Self::SharingConflict => "SharingConflict",
        }
    }
}

/// A problem with a Service's address. Its message stays the same for as long as the cause stays the same.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// The kind of problem.
    pub reason: Reason,
    /// The cause and its remedy, for the user.
    pub message: String,
}

impl Problem {
    pub(super) const fn new(reason: Reason, message: String) -> Self {
        Self { reason, message }
    }

    /// Appends the first invalid entry or selector of these pools to the message, because that mistake may be the real cause.
    pub(super) fn with_first_fault_of<'a>(mut self, pools: impl IntoIterator<Item = &'a Pool>) -> Self {
        if let Some((pool, fault)) = pools.into_iter().find_map(|pool| Some((pool, pool.faults.first()?))) {
            self.message = format!("{}. Correct {pool}: {fault}", self.message);
        }
        self
    }
}
