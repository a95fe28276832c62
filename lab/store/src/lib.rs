//! The storage layer of the API server in the lab, which is this project's simulated Kubernetes cluster. It keeps objects by resource, with
//! one revision counter, a bounded event log and atomic transactions.
//!
//! The store guarantees ordering (every write gets its own revision), atomicity (a transaction's puts and deletes become visible, durable
//! and watchable together or not at all) and gapless watches. The API server, not the store, handles HTTP, kinds and validation.
//!
//! ```text
//! Store::write -> Tx (sees its own puts) -> disk batch -> State (tables, index, event logs) -> wake watches
//! Store::read  -> View -> State
//! Watch::next_batch -> event log of one resource
//! ```

#![cfg_attr(doc, doc(hidden))]

mod backend;
mod disk;
mod engine;
mod error;
mod inner;
mod intern;
mod list_watch;
mod log;
mod options;
mod partial;
mod pending;

mod failure;
mod state;
mod table;
mod text;
mod tx;
mod types;
mod watch;

#[cfg(test)]
mod tests;

pub use engine::Store;
pub use error::{Gone, ObjectError, StoreError, WriteError};
pub use list_watch::{ListWatch, Update};
pub use log::Event;
pub use options::{History, StoreOptions};
pub use state::{ResourceStats, View};
pub use tx::Tx;
pub use types::{EventType, Index, ObjectChange, ResourceId, Stored};
pub use watch::Watch;
