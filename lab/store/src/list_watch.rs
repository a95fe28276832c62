//! Follows a resource indefinitely: lists it, returns its events, and relists if events are evicted before the caller reads them.

use std::sync::Arc;

use super::{
    engine::Store,
    log::Event,
    state::View,
    types::{Index, ResourceId},
    watch::Watch,
};

/// The next update for the reader of a resource.
#[derive(Debug)]
pub enum Update<T> {
    /// A complete list, which replaces all earlier state. It is sent at the start, and again whenever events were missed.
    Listed(T),
    /// The events since the last update, oldest first. This is never empty.
    Events(Vec<Arc<Event>>),
}

/// Lists a resource and then watches it. If the event log no longer has the next event, the resource is listed again.
pub struct ListWatch<I, T, L> {
    store: Store<I>,
    resource: ResourceId,
    reader: L,
    /// The initial list, until it is returned.
    initial_list: Option<T>,
    watch: Watch<I>,
}

impl<I: Index, T, L: Fn(&View<'_, I>) -> T> ListWatch<I, T, L> {
    /// Starts to follow `resource`. `reader` builds the caller's list from a view of the store.
    pub fn new(store: &Store<I>, resource: ResourceId, reader: L) -> Self {
        let (list, watch) = store.read_and_watch(resource, &reader);
        Self { store: store.clone(), resource, reader, initial_list: Some(list), watch }
    }

    /// Returns the initial list, or waits for the next update. This is cancel-safe: dropping the future loses nothing.
    pub async fn next(&mut self) -> Update<T> {
        if let Some(list) = self.initial_list.take() {
            return Update::Listed(list);
        }
        if let Ok(events) = self.watch.next_batch().await {
            return Update::Events(events);
        }
        let (list, watch) = self.store.read_and_watch(self.resource, &self.reader);
        self.watch = watch;
        Update::Listed(list)
    }
}
