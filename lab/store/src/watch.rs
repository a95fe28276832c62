//! A watch, which is a cursor into the event log of one resource. It has no queue of its own, so a slow reader uses no extra memory. If
//! the log evicts an event before the watch has read it, the watch fails with `Gone`.

use std::sync::Arc;

use tokio::sync::watch::Receiver;

use super::{
    error::Gone,
    inner::StoreInner,
    log::Event,
    types::{Index, ResourceId},
};

/// The maximum number of events in one batch.
const MAX_BATCH_EVENTS: usize = 512;

/// Delivers every change to one resource after a revision, in order and without gaps.
pub struct Watch<I> {
    inner: Arc<StoreInner<I>>,
    resource: ResourceId,
    position: u64,
    wake_receiver: Receiver<u64>,
}

impl<I: Index> Watch<I> {
    pub(super) fn new(inner: Arc<StoreInner<I>>, resource: ResourceId, position: u64) -> Self {
        let wake_receiver = inner.subscribe(resource);
        Self { inner, resource, position, wake_receiver }
    }

    /// Waits for at least one event, and returns the events oldest first. Returns `Gone` if this reader was so slow that the log no longer
    /// has its next event. This is cancel-safe: dropping the future loses no event.
    pub async fn next_batch(&mut self) -> Result<Vec<Arc<Event>>, Gone> {
        loop {
            // Mark the notification as seen before reading the log, so that any later commit wakes `changed` below.
            self.wake_receiver.borrow_and_update();
            let events = self.poll()?;
            if !events.is_empty() {
                return Ok(events);
            }
            if self.wake_receiver.changed().await.is_err() {
                // Unreachable while `inner`, which owns the sender, is alive.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Returns the events that are available now, which may be none.
    pub fn poll(&mut self) -> Result<Vec<Arc<Event>>, Gone> {
        let events = self.inner.events_after(self.resource, self.position, MAX_BATCH_EVENTS)?;
        if let Some(last) = events.last() {
            self.position = last.revision;
        }
        Ok(events)
    }

    /// Returns the revision up to which all events have been delivered, which is the revision for a bookmark. While no event is pending,
    /// this revision follows the store's revision, so changes to other resources also advance it.
    pub fn progress(&mut self) -> u64 {
        if let Some(revision) = self.inner.revision_if_caught_up(self.resource, self.position) {
            self.position = revision;
        }
        self.position
    }
}
