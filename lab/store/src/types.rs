//! The values that pass between the store and its callers.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;

/// Identifies a resource by its index in `StoreOptions::resource_names`. The index does not change while the process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ResourceId(pub u16);

/// One stored version of an object. It is immutable, and shared by the object table, the event log and responses in flight.
#[derive(Debug)]
pub struct Stored {
    /// The resource of the object.
    pub resource: ResourceId,
    /// Empty for cluster-scoped resources.
    pub namespace: Arc<str>,
    /// `metadata.name`.
    pub name: Arc<str>,
    /// The revision of the write that made this version; equals `metadata.resourceVersion` in `body`.
    pub revision: u64,
    /// The revision of the write that created the object.
    pub created_revision: u64,
    /// `metadata.labels`, interned: equal sets share one allocation.
    pub labels: Arc<[(Arc<str>, Arc<str>)]>,
    /// The whole object as compact JSON, including `metadata.resourceVersion`. `kind` and `apiVersion` come first, in this order, so that a
    /// list response can strip them.
    pub body: Bytes,
}

impl Stored {
    /// Parses the object. The store wrote `body` itself, so an error indicates memory corruption.
    pub fn parse(&self) -> serde_json::Result<Value> {
        serde_json::from_slice(&self.body)
    }
}

/// What happened to an object in one write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    /// It did not exist before.
    Added,
    /// It existed and has a new version.
    Modified,
    /// It was deleted. The event carries the object's final state, whose revision is that of the delete.
    Deleted,
}

/// A change to one object. The [`Index`] receives it just before the change becomes visible.
#[derive(Debug)]
pub struct ObjectChange<'a> {
    /// The resource of the object.
    pub resource: ResourceId,
    /// The previous version, if there was one.
    pub old: Option<&'a Arc<Stored>>,
    /// The new version, parsed, or `None` for a delete. When the object is loaded from disk, `metadata.managedFields` is omitted.
    pub new: Option<&'a Value>,
}

/// State that is derived from the objects and updated within the write transaction, such as allocations, owners and counts.
///
/// The index is called once per object when the store is loaded from disk, and then once per change in commit order, under the store's
/// write lock. It must neither fail nor block.
pub trait Index: Send + Sync + 'static {
    /// Applies one change.
    fn apply(&mut self, change: &ObjectChange<'_>);

    /// Adds an object that was loaded from disk. The index may put that off until [`Self::finish_loading`].
    fn load(&mut self, change: &ObjectChange<'_>) {
        self.apply(change);
    }

    /// Called after the last object was loaded from disk.
    fn finish_loading(&mut self) {}
}
