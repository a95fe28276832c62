//! The options for opening a store.

use std::path::PathBuf;

/// The resources of a store, and how they are stored.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// The stable on-disk name of each resource, such as `services`. `ResourceId(n)` refers to the name at index `n`.
    pub resource_names: Vec<String>,
    /// The data directory. With `None`, the store is only in memory.
    pub data_dir: Option<PathBuf>,
    /// The limits on how far back a watch can start.
    pub history: History,
}

impl StoreOptions {
    /// Options for an in-memory store of the named resources, with the default history.
    pub fn in_memory<N: Into<String>>(resource_names: impl IntoIterator<Item = N>) -> Self {
        Self {
            resource_names: resource_names.into_iter().map(Into::into).collect(),
            data_dir: None,
            history: History::default(),
        }
    }
}

/// The limits of the event log of one resource. The oldest events are evicted first, and a watch that still needs them gets `Gone`.
#[derive(Clone, Copy, Debug)]
pub struct History {
    /// The maximum number of events.
    pub(crate) max_events: usize,
    /// The maximum total size, in bytes, of the old object versions that stay in memory only because the log refers to them.
    pub(crate) max_bytes: usize,
    /// The number of events that are kept regardless of their size.
    pub(crate) min_events: usize,
}

impl Default for History {
    fn default() -> Self {
        Self { max_events: 8192, max_bytes: 8 << 20, min_events: 256 }
    }
}
