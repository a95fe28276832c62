//! The state that all handles and watches of a store share, and the methods that a watch uses to read that state.

use std::sync::{Arc, atomic::AtomicBool};

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::{
    backend::Backend,
    error::Gone,
    failure::FailureState,
    log::Event,
    state::State,
    tx::Workspace,
    types::{Index, ResourceId},
};

/// The state that all handles and watches of a store share.
pub(super) struct StoreInner<I> {
    pub(super) state: RwLock<State<I>>,
    pub(super) writer: Mutex<Writer>,
    /// One channel per resource, which wakes that resource's watches. It carries the revision of the resource's last change.
    pub(super) wake_senders: Vec<watch::Sender<u64>>,
    pub(super) failure_state: Arc<FailureState>,
    /// Whether a transaction timed out waiting for the previous transaction.
    pub(super) has_timed_out: AtomicBool,
    /// Whether the store has a data directory.
    pub(super) durable: bool,
}

impl<I> Drop for StoreInner<I> {
    fn drop(&mut self) {
        self.failure_state.close();
    }
}

/// The state that only the single writer accesses.
pub(super) struct Writer {
    pub(super) workspace: Workspace,
    /// `None` for an in-memory store, during a recovery, and after the store is closed.
    pub(super) backend: Option<Box<dyn Backend>>,
    pub(super) recovering: bool,
    pub(super) closed: bool,
}

impl<I: Index> StoreInner<I> {
    pub(super) fn subscribe(&self, resource: ResourceId) -> watch::Receiver<u64> {
        match self.wake_senders.get(usize::from(resource.0)) {
            Some(sender) => sender.subscribe(),
            None => watch::Sender::new(0).subscribe(),
        }
    }

    pub(super) fn events_after(
        &self,
        resource: ResourceId,
        revision: u64,
        limit: usize,
    ) -> Result<Vec<Arc<Event>>, Gone> {
        let state = self.state.read();
        state.logs.get(usize::from(resource.0)).map_or(Ok(Vec::new()), |log| log.after(revision, limit))
    }

    /// Returns the store's current revision if the resource has no event after `revision`, and `None` otherwise.
    pub(super) fn revision_if_caught_up(&self, resource: ResourceId, revision: u64) -> Option<u64> {
        let state = self.state.read();
        state.logs.get(usize::from(resource.0))?.has_no_event_after(revision).then_some(state.revision)
    }
}
