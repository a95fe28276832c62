//! Finds reasons to decide a request again shortly, because the cache may be about to change.

use service_allocators::pools::Value;

use super::Input;
use crate::ledger::Record;

/// Why deciding again shortly may give a better result. Later variants justify a longer wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::webhook) enum Doubt {
    /// The cache may not have seen a deletion yet.
    Cache,
    /// The IPAddress of a deleted Service of this name still exists.
    Leftover,
    /// The remaining values are claimed or allocated for requests that may yet fail.
    Claims,
}

impl Input<'_> {
    pub(super) fn doubt_about_request(&self) -> Option<Doubt> {
        if self.has_leftover_ip_address() {
            return Some(Doubt::Leftover);
        }
        self.requests_used_value().then_some(Doubt::Cache)
    }

    /// Whether the Service requests a value of a pool that seems to be in use. If the value was just released, it may be cooling down.
    fn requests_used_value(&self) -> bool {
        self.requested()
            .into_iter()
            .any(|value| self.cache.is_in_a_pool(value) && self.cache.allocations().contains(value))
    }

    /// Whether a deleted Service of the same name left an IPAddress behind that blocks a pool's address. Only an address that the new
    /// Service requests or is entitled to counts.
    fn has_leftover_ip_address(&self) -> bool {
        let key = &self.change.key;
        let pools = self.cache.pool_state();
        let is_wanted = |value: Value| {
            pools.reserved_for(value) == Some(key)
                || pools.last_owner(value) == Some(key)
                || (self.cache.is_in_a_pool(value) && self.requested().contains(&value))
        };
        self.change.old.is_none()
            && self.cache.records_of(key).filter_map(Record::address).map(Value::Address).any(is_wanted)
    }
}
