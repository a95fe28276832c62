//! Tests the guarantees of the store. The same test suite runs against an in-memory store and an on-disk store.

mod faults;
mod model;
mod transactions;
mod watches;

use std::{collections::BTreeMap, sync::Arc};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;

const PODS: ResourceId = ResourceId(0);
const NODES: ResourceId = ResourceId(1);

/// An `Index` that tracks the revision of each object, and asserts that each change has the correct previous version.
#[derive(Default)]
struct RevisionIndex {
    objects: BTreeMap<(u16, String, String), u64>,
}

fn metadata_field<'a>(object: &'a Value, field: &str) -> &'a str {
    object["metadata"][field].as_str().unwrap_or_default()
}

impl Index for RevisionIndex {
    fn apply(&mut self, change: &ObjectChange<'_>) {
        match (change.old, change.new) {
            (old, Some(new)) => {
                let key = (
                    change.resource.0,
                    metadata_field(new, "namespace").to_owned(),
                    metadata_field(new, "name").to_owned(),
                );
                let revision = metadata_field(new, "resourceVersion").parse().unwrap();
                assert_eq!(self.objects.insert(key, revision), old.map(|old| old.revision));
            }
            (Some(old), None) => {
                let key = (old.resource.0, old.namespace.to_string(), old.name.to_string());
                assert_eq!(self.objects.remove(&key), Some(old.revision));
            }
            (None, None) => panic!("the change has neither an old nor a new object"),
        }
    }
}

/// Which store the suite is run on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Backing {
    Memory,
    Disk,
}

/// A store, with the options and the directory that are needed to reopen it.
struct Fixture {
    directory: Option<TempDir>,
    options: StoreOptions,
    store: Store<RevisionIndex>,
}

impl Fixture {
    fn new(backing: Backing) -> Self {
        Self::with_history(backing, History::default())
    }

    fn with_history(backing: Backing, history: History) -> Self {
        let directory = (backing == Backing::Disk).then(|| TempDir::new().unwrap());
        let mut options = StoreOptions::in_memory(["pods", "nodes"]);
        options.history = history;
        options.data_dir = directory.as_ref().map(|directory| directory.path().to_owned());
        let store = Store::open(&options, RevisionIndex::default()).unwrap();
        Self { directory, options, store }
    }

    /// Closes and reopens the store, as a process restart would. This does nothing for an in-memory store.
    fn restart(&mut self) {
        if self.directory.is_some() {
            self.store.close().unwrap();
            self.store = Store::open(&self.options, RevisionIndex::default()).unwrap();
        }
    }

    fn put(&self, resource: ResourceId, object: Value) -> Arc<Stored> {
        self.store.write(|tx| tx.put(resource, object)).unwrap()
    }
}

/// The whole observable state of a store: its revision, the bytes of every object, the index and the history.
#[derive(Debug, PartialEq, Eq)]
struct Snapshot {
    revision: u64,
    /// For each object: its resource, `namespace/name`, revision, creation revision and JSON.
    objects: Vec<(u16, String, u64, u64, String)>,
    indexed: BTreeMap<(u16, String, String), u64>,
    stats: Vec<ResourceStats>,
    /// For each resource, the oldest revision from which a watch can start.
    oldest: Vec<u64>,
}

/// Returns the oldest revision from which a watch of the resource can start.
fn oldest_revision(store: &Store<RevisionIndex>, resource: ResourceId) -> u64 {
    store.watch(resource, 0).err().map_or(0, |gone| gone.oldest)
}

fn snapshot(store: &Store<RevisionIndex>) -> Snapshot {
    let oldest = vec![oldest_revision(store, PODS), oldest_revision(store, NODES)];
    store.read(|view| Snapshot {
        revision: view.revision(),
        objects: [PODS, NODES]
            .into_iter()
            .flat_map(|resource| view.list(resource, None, None))
            .map(|stored| {
                let key = format!("{}/{}", stored.namespace, stored.name);
                let body = String::from_utf8(stored.body.to_vec()).unwrap();
                (stored.resource.0, key, stored.revision, stored.created_revision, body)
            })
            .collect(),
        indexed: view.index().objects.clone(),
        stats: vec![view.stats(PODS), view.stats(NODES)],
        oldest,
    })
}

fn pod(namespace: &str, name: &str, n: u64) -> Value {
    json!({"kind": "Pod", "metadata": {"namespace": namespace, "name": name, "labels": {"app": "a"}}, "n": n})
}

fn node(name: &str) -> Value {
    json!({"kind": "Node", "metadata": {"name": name}})
}

fn names(objects: &[Arc<Stored>]) -> Vec<String> {
    objects.iter().map(|stored| format!("{}/{}", stored.namespace, stored.name)).collect()
}
