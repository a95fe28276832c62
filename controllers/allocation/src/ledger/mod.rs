//! The ledger: a cache of which Service holds which cluster IP and node port, for the controllers and the webhook.
//!
//! ```text
//!   watches --> feed --> Known: allocations, entries by parent, Services, ranges, pools
//!                          |
//!                          +--> Changes, passed to the listener
//! ```
//!
//! An *entry* is an IPAddress or NodePort object, and a *value* is the address or port that it stands for.
//!
//! The ledger decides nothing and writes nothing. A controller applies the response to each of its writes, so that the next
//! decision in this process sees the write even before the watch delivers it.

mod entry;
mod feed;
mod known;
mod labels;
mod lean;
mod log;
mod pool;
mod services;

use std::sync::Arc;

use parking_lot::Mutex;
use service_allocators::{NodePortRange, PortSharing};

pub(crate) use entry::version_of;
pub use entry::{Entry, EntryKind, IN_USE, LAST_CLAIM, MANAGED_BY, MANAGER, SERVICE_UID};
pub use feed::{Fed, Wanted, feed};
pub use known::{Changes, Happened, Known, Mark};
pub(crate) use known::{Cursor, LONGEST_REQUEST, Mode, RELEASE_DELAY, SLOW_RELEASE, UNSETTLED};
pub use lean::Lean;
pub use services::Facts;

/// Is notified of changes.
type Listener = Box<dyn Fn(Changes) + Send + Sync>;

/// A shared handle to the cache, [`Known`], that notifies a listener of changes.
#[derive(Clone)]
pub struct Ledger(Arc<Shared>);

struct Shared {
    known: Mutex<Known>,
    listener: Listener,
}

impl std::fmt::Debug for Ledger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ledger").finish_non_exhaustive()
    }
}

impl Ledger {
    /// An empty ledger. `node_ports` applies unless a NodePortRange named `kubernetes` replaces it. `listener` is notified
    /// of every change, outside of any lock.
    pub fn new(
        node_ports: NodePortRange,
        sharing: PortSharing,
        listener: impl Fn(Changes) + Send + Sync + 'static,
    ) -> Self {
        let known = Mutex::new(Known::new(node_ports, sharing));
        Self(Arc::new(Shared { known, listener: Box::new(listener) }))
    }

    /// Stops notifying the listener. A controller that starts later reconciles everything that is cached by then.
    #[must_use]
    pub(crate) fn muted(self) -> Self {
        self.0.known.lock().mute_changes(true);
        self
    }

    /// Resumes notifying the listener.
    pub(crate) fn unmute(&self) {
        self.0.known.lock().mute_changes(false);
    }

    /// Reads or changes the cache under its lock, and then notifies the listener of any changes.
    pub fn with<T>(&self, access: impl FnOnce(&mut Known) -> T) -> T {
        let (outcome, changes) = {
            let mut known = self.0.known.lock();
            let outcome = access(&mut known);
            (outcome, known.take_changes())
        };
        if !changes.is_empty() {
            (self.0.listener)(changes);
        }
        outcome
    }
}
