//! The state that exists while the web UI has viewers: the tables, the cached response with all rows, and the channel for updates.
//!
//! This module owns the locks. Other modules fill the tables and decide when the state is dropped.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use service_client::objects::ObjectKind;
use tokio::sync::{Notify, broadcast};

use crate::{
    cluster::Cluster,
    kinds::KINDS,
    shared_report::SharedReport,
    tables::{State, Update},
};

/// The number of updates that are buffered for a slow viewer.
const MAX_QUEUED_UPDATES: usize = 32;

/// The shortest pause between two overviews of the ranges.
const OVERVIEW_PAUSE: Duration = Duration::from_millis(250);

/// An update for a viewer.
#[derive(Debug, Clone)]
pub(crate) enum Push {
    /// Changes, as JSON.
    Changes(Arc<str>),
    /// The viewer must reload all rows.
    Reload,
}

/// The state that lasts from the first viewer's arrival until some time after the last viewer has left.
#[derive(Debug)]
pub(crate) struct WatchState {
    pub(crate) cluster: Mutex<Cluster>,
    /// The last overview of the ranges.
    pub(crate) overview: SharedReport,
    /// Notified when the tables change.
    pub(crate) changed: Notify,
    /// Notified when the last kind has finished its first list.
    pub(crate) loaded: Notify,
    sender: broadcast::Sender<Push>,
    /// The last response with all rows, and the value of the tables' change counter when the response was built.
    response: Mutex<Option<(u64, Bytes)>>,
}

impl WatchState {
    /// Creates the state with empty tables.
    pub(crate) fn new() -> Self {
        Self {
            cluster: Mutex::default(),
            overview: SharedReport::new(OVERVIEW_PAUSE),
            changed: Notify::new(),
            loaded: Notify::new(),
            sender: broadcast::Sender::new(MAX_QUEUED_UPDATES),
            response: Mutex::default(),
        }
    }

    /// Changes the objects or their rows. The viewers are notified after a short delay.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Cluster)) {
        change(&mut self.cluster.lock());
        self.changed.notify_one();
    }

    pub(crate) fn set_state(&self, kind: ObjectKind, state: State) {
        self.change(|cluster| {
            let was_loading = cluster.tables.is_loading(kind);
            cluster.set_state(kind, state);
            if was_loading && !KINDS.into_iter().any(|kind| cluster.tables.is_loading(kind)) {
                self.loaded.notify_one();
            }
        });
    }

    /// Subscribes to updates.
    pub(crate) fn subscribe_to_updates(&self) -> broadcast::Receiver<Push> {
        self.sender.subscribe()
    }

    /// All rows, as JSON.
    pub(crate) fn all_rows_json(&self, settings_json: &str) -> Bytes {
        let change_count = self.cluster.lock().tables.change_count();
        if let Some((cached_count, response)) = &*self.response.lock()
            && *cached_count == change_count
        {
            return response.clone();
        }
        let rows = self.cluster.lock().tables.rows();
        let response = Bytes::from(rows.json(settings_json));
        *self.response.lock() = Some((rows.change_count(), response.clone()));
        response
    }

    /// Sends all changes since the last call to the viewers.
    pub(crate) fn publish(&self) {
        loop {
            let push = match self.cluster.lock().tables.take_update() {
                Some(Update::Changes(text)) => Push::Changes(text.into()),
                Some(Update::Reload) => Push::Reload,
                None => return,
            };
            // Sending fails if the last viewer has left.
            let _ = self.sender.send(push);
        }
    }
}
