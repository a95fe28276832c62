//! The persistence interface of the store. A backend commits a whole transaction or rejects it.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{
    error::StoreError,
    pending::Pending,
    types::{ResourceId, Stored},
};

/// Persists transactions. The single writer calls it, in revision order.
pub(super) trait Backend: Send {
    /// Atomically commits a transaction whose last revision is `revision`.
    fn commit(&mut self, changes: &[Pending], revision: u64) -> Result<(), StoreError>;

    /// Starts to make the committed transactions durable against a power loss. The channel gets a message once they are, and is closed
    /// without one if that fails.
    fn sync(&self) -> oneshot::Receiver<()>;

    /// Recovers from a failure by replacing the stored state with exactly `objects` at `revision`. Every commit fails until this succeeds.
    fn recover(&mut self, objects: &[Arc<Stored>], revision: u64) -> Result<(), StoreError>;

    /// Makes all data durable against a power loss and closes the files. Later commits are rejected.
    fn close(&mut self) -> Result<(), StoreError>;
}

/// An object that was loaded from disk.
pub(super) struct Loaded {
    pub(super) resource: ResourceId,
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) revision: u64,
    pub(super) created_revision: u64,
    pub(super) body: Bytes,
}
