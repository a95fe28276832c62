//! The committed state, and read access to it. This module never takes a lock and never waits.

use std::sync::Arc;

use serde_json::Value;

use super::{
    backend::Loaded,
    intern::Interner,
    log::Log,
    options::History,
    partial::without_managed_fields,
    pending::Pending,
    table::Table,
    types::{EventType, Index, ObjectChange, ResourceId, Stored},
};

/// All the state that a transaction changes atomically.
pub(super) struct State<I> {
    pub(super) revision: u64,
    pub(super) tables: Vec<Table>,
    pub(super) logs: Vec<Log>,
    pub(super) index: I,
}

impl<I: Index> State<I> {
    /// Creates an empty state at `revision`.
    pub(super) fn new(resources: usize, revision: u64, history: History, index: I) -> Self {
        Self {
            revision,
            tables: (0..resources).map(|_| Table::default()).collect(),
            logs: (0..resources).map(|_| Log::new(history, revision)).collect(),
            index,
        }
    }

    /// Adds an object that was loaded from disk, or returns why it is invalid.
    pub(super) fn load(&mut self, loaded: Loaded, interner: &mut Interner) -> Result<(), String> {
        let object = without_managed_fields(&loaded.body).map_err(|error| error.to_string())?;
        let metadata =
            object.get("metadata").and_then(Value::as_object).ok_or("the object has no metadata")?;
        let text = |field| metadata.get(field).and_then(Value::as_str).unwrap_or_default();
        if (text("namespace"), text("name")) != (&*loaded.namespace, &*loaded.name) {
            return Err(format!(
                "the object is named {}/{}, which differs from its key",
                text("namespace"),
                text("name")
            ));
        }
        let stored = Stored {
            resource: loaded.resource,
            namespace: interner.string(&loaded.namespace),
            name: loaded.name.into(),
            revision: loaded.revision,
            created_revision: loaded.created_revision,
            labels: interner.labels(metadata.get("labels")),
            body: loaded.body,
        };
        self.index.load(&ObjectChange { resource: loaded.resource, old: None, new: Some(&object) });
        self.tables[usize::from(loaded.resource.0)].insert(Arc::new(stored));
        Ok(())
    }

    /// Sets the store's revision to `revision`, and empties the event logs.
    pub(super) fn start_at(&mut self, revision: u64, history: History) {
        self.revision = revision;
        self.logs = self.tables.iter().map(|_| Log::new(history, revision)).collect();
    }

    /// The table of a resource, if the store has it.
    pub(super) fn table(&self, resource: ResourceId) -> Option<&Table> {
        self.tables.get(usize::from(resource.0))
    }

    /// Applies one change of a committed transaction. Returns the parsed object, so that the caller can drop it outside the lock. The
    /// transaction has already checked that the resource exists.
    pub(super) fn apply(&mut self, pending: Pending) -> Option<Value> {
        self.index.apply(&pending.change());
        let event = pending.event;
        let at = usize::from(event.object.resource.0);
        if event.ty == EventType::Deleted {
            self.tables[at].remove(&event.object.namespace, &event.object.name);
        } else {
            self.tables[at].insert(Arc::clone(&event.object));
        }
        self.revision = event.revision;
        self.logs[at].push(Arc::new(event));
        pending.value
    }
}

/// A consistent view of the store during [`super::Store::read`]. Keep the read short, because it blocks commits. Never call the store again
/// while holding a view.
pub struct View<'a, I> {
    pub(super) state: &'a State<I>,
}

impl<'a, I: Index> View<'a, I> {
    /// The revision of the last committed change, of any resource.
    pub fn revision(&self) -> u64 {
        self.state.revision
    }

    /// The index, which holds the state that is derived from the objects.
    pub fn index(&self) -> &'a I {
        &self.state.index
    }

    /// The object of that name; `namespace` is empty for cluster-scoped resources.
    pub fn get(&self, resource: ResourceId, namespace: &str, name: &str) -> Option<&'a Arc<Stored>> {
        self.state.table(resource)?.get(namespace, name)
    }

    /// Returns the objects of one namespace (or of all), sorted by `namespace/name`. If `after` is set, the list starts just past that
    /// (namespace, name) key, even if no object has the key any more. For an unknown resource, the list is empty.
    pub fn list(
        &self,
        resource: ResourceId,
        namespace: Option<&str>,
        after: Option<(&str, &str)>,
    ) -> impl Iterator<Item = &'a Arc<Stored>> + use<'a, I> {
        self.state.table(resource).map(|table| table.list(namespace, after)).into_iter().flatten()
    }

    /// Returns the sizes for metrics, without iterating over the objects.
    pub fn stats(&self, resource: ResourceId) -> ResourceStats {
        let (events, event_bytes) = self.state.logs.get(usize::from(resource.0)).map_or((0, 0), Log::size);
        let table = self.state.table(resource);
        ResourceStats {
            objects: table.map_or(0, Table::count),
            object_bytes: table.map_or(0, Table::body_bytes),
            events,
            event_bytes,
        }
    }
}

/// The sizes of one resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceStats {
    /// The number of live objects.
    pub objects: usize,
    /// The total size of the live objects' JSON, in bytes.
    pub object_bytes: usize,
    /// The number of events in the log.
    pub events: usize,
    /// The number of bytes that stay in memory only because of the events in the log.
    pub event_bytes: usize,
}
