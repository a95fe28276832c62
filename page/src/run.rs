//! The state that exists while the web UI has viewers: the tables, the cached response with all rows, and the channel for updates.
//!
//! This module owns the locks. Other modules fill the tables and decide when the state is dropped.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, broadcast};

use crate::tables::{Tables, Update};

/// The number of updates that are buffered for a slow viewer.
const MAX_QUEUED_UPDATES: usize = 32;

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
    tables: Mutex<Tables>,
    /// Notified when the tables change.
    pub(crate) changed: Notify,
    sender: broadcast::Sender<Push>,
    /// The last response with all rows, and the value of the tables' change counter when the response was built.
    response: Mutex<Option<(u64, Bytes)>>,
}

impl WatchState {
    /// Creates the state with empty tables.
    pub(crate) fn new() -> Self {
        Self {
            tables: Mutex::default(),
            changed: Notify::new(),
            sender: broadcast::Sender::new(MAX_QUEUED_UPDATES),
            response: Mutex::default(),
        }
    }

    /// Changes the tables. The viewers are notified after a short delay.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Tables)) {
        change(&mut self.tables.lock());
        self.changed.notify_one();
    }

    /// Subscribes to updates.
    pub(crate) fn subscribe_to_updates(&self) -> broadcast::Receiver<Push> {
        self.sender.subscribe()
    }

    /// All rows, as JSON.
    pub(crate) fn all_rows_json(&self, settings_json: &str) -> Bytes {
        let change_count = self.tables.lock().change_count();
        if let Some((cached_count, response)) = &*self.response.lock()
            && *cached_count == change_count
        {
            return response.clone();
        }
        let rows = self.tables.lock().rows();
        let response = Bytes::from(rows.json(settings_json));
        *self.response.lock() = Some((rows.change_count(), response.clone()));
        response
    }

    /// Sends all changes since the last call to the viewers.
    pub(crate) fn publish(&self) {
        loop {
            let push = match self.tables.lock().take_update() {
                Some(Update::Changes(text)) => Push::Changes(text.into()),
                Some(Update::Reload) => Push::Reload,
                None => return,
            };
            // Sending fails if the last viewer has left.
            let _ = self.sender.send(push);
        }
    }
}
