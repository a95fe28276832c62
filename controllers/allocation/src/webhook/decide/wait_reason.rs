//! Finds reasons to decide a request again shortly, because the cache may be about to change.

use service_allocators::pools::{Shortage, Value};

use super::Input;
use crate::ledger::Record;

/// Why deciding again shortly may give a better result. Later variants justify a longer wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::webhook) enum WaitReason {
    /// The cache may not have seen a deletion yet.
    CacheMayLag,
    /// The IPAddress of a deleted Service of this name still exists.
    LeftoverIpAddress,
    /// The remaining values are set aside (claimed) or allocated for requests that may yet fail.
    PendingClaims,
}

impl WaitReason {
    pub(super) const fn of(shortage: &Shortage) -> Self {
        if shortage.pending { Self::PendingClaims } else { Self::CacheMayLag }
    }
}

impl Input<'_> {
    pub(super) fn wait_reason_for_request(&self) -> Option<WaitReason> {
        if self.has_leftover_ip_address() {
            return Some(WaitReason::LeftoverIpAddress);
        }
        self.requests_used_value().then_some(WaitReason::CacheMayLag)
    }

    /// Whether the Service requests a pool value that seems to be in use. The value may have just been released, in which
    /// case the pool may withhold it for a cool-down period.
    fn requests_used_value(&self) -> bool {
        self.change
            .requested()
            .into_iter()
            .any(|value| self.cache.is_in_a_pool(value) && self.cache.allocations().contains(value))
    }

    /// Whether the new Service wants a pool address whose IPAddress is left over from a deleted Service of the same name. The Service
    /// wants an address if it requests the address, has a reservation for it, or was its last owner.
    fn has_leftover_ip_address(&self) -> bool {
        let key = &self.change.key;
        let pools = self.cache.pool_state();
        let is_wanted = |value: Value| {
            pools.reserved_for(value) == Some(key)
                || pools.last_owner(value) == Some(key)
                || (self.cache.is_in_a_pool(value) && self.change.requested().contains(&value))
        };
        self.change.old.is_none()
            && self.cache.records_of(key).filter_map(Record::address).map(Value::Address).any(is_wanted)
    }
}
