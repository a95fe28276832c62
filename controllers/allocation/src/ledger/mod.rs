//! The ledger: a cache of which Service holds which cluster IP and node port, for the controllers and the webhook.
//!
//! ```text
//!   watches --> LedgerCache: Services, records, ranges, pools, and the allocated values
//!                   |
//!                   +--> Changes, passed to the listener, which enqueues the affected keys
//! ```
//!
//! [`Ledger`] is a shared handle to the [`LedgerCache`]. In the cache, an `AllocationTracker` keeps the `Allocations` current. The
//! `Allocations` consist of an `AddressLedger` and a `PortLedger`. All of these are in memory; only the API objects are durable.
//!
//! A value's *record* is the IPAddress or NodePort object that is named after it.
//!
//! The ledger decides nothing and writes nothing. After each write, a controller puts the response into the cache, so that the next
//! decision in this process sees the write even before the watch delivers it.

mod cache;
mod labels;
mod log;
mod record;
mod server_range;
mod service;
mod watches;

use std::sync::Arc;

use parking_lot::Mutex;
use service_allocators::{NodePortRange, PortSharing};

pub(crate) use cache::CachedVersion;
pub use cache::{Changes, LedgerCache};
pub(crate) use cache::{
    LONGEST_REQUEST, MAX_LEAK_DURATION, Mode, RELEASE_DELAY, ResourceVersions, SLOW_RELEASE,
};
pub(crate) use record::version_of;
pub use record::{IN_USE, Record, RecordKind, SERVICE_UID};
pub(crate) use record::{LAST_CLAIM, MANAGED_BY, MANAGER};
pub(crate) use server_range::keep_published;
pub use service::CachedService;
pub use watches::watch_cluster;

/// The callback that is notified of changes.
type Listener = Box<dyn Fn(Changes) + Send + Sync>;

/// A shared handle to the cache, [`LedgerCache`], that notifies a listener of changes.
#[derive(Clone)]
pub struct Ledger(Arc<Shared>);

struct Shared {
    cache: Mutex<LedgerCache>,
    listener: Listener,
}

impl Ledger {
    /// An empty ledger. `node_ports` applies unless the API server's answer or a NodePortRange named `kubernetes` replaces it. `listener` is
    /// notified of every change, outside of any lock.
    pub fn new(
        node_ports: NodePortRange,
        sharing: PortSharing,
        listener: impl Fn(Changes) + Send + Sync + 'static,
    ) -> Self {
        let cache = Mutex::new(LedgerCache::new(node_ports, sharing));
        Self(Arc::new(Shared { cache, listener: Box::new(listener) }))
    }

    /// Stops notifying the listener. A controller that starts later reconciles everything that is cached by then.
    #[must_use]
    pub(crate) fn muted(self) -> Self {
        self.0.cache.lock().changes.mute(true);
        self
    }

    /// Resumes notifying the listener.
    pub(crate) fn unmute(&self) {
        self.0.cache.lock().changes.mute(false);
    }

    /// Reads or changes the cache under its lock, and then notifies the listener of any changes.
    pub fn with<T>(&self, access: impl FnOnce(&mut LedgerCache) -> T) -> T {
        let (outcome, changes) = {
            let mut cache = self.0.cache.lock();
            let outcome = access(&mut cache);
            (outcome, cache.changes.take())
        };
        if !changes.is_empty() {
            (self.0.listener)(changes);
        }
        outcome
    }
}
