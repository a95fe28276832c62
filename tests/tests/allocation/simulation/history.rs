//! Wraps the lab and records every revision that it stores, so that the simulation can restore any revision.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use serde_json::{Value, json};
use service_lab_apiserver::gc;
use service_lab_apiserver::registry::verbs::Api;
use service_lab_apiserver::registry::{LabIndex, Tx};
use service_lab_apiserver::server::{LabConfig, Portless};
use service_lab_store::{EventType, ObjectError, ResourceId, Watch};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The resources whose changes are recorded, by API group. A restore loses the objects of all other resources.
const RESOURCES: [(&str, &[&str]); 5] = [
    ("", &["namespaces", "nodes", "pods", "services", "endpoints"]),
    ("discovery.k8s.io", &["endpointslices"]),
    ("coordination.k8s.io", &["leases"]),
    ("networking.k8s.io", &["ipaddresses", "servicecidrs"]),
    ("service-control-plane.io", &["nodeports", "nodeportranges", "servicepools"]),
];

/// One stored revision.
#[derive(Clone)]
pub(super) struct Change {
    pub(super) revision: u64,
    pub(super) resource: &'static str,
    /// `namespace/name`, or the name of a cluster-scoped object.
    pub(super) key: String,
    pub(super) old: Option<Arc<Value>>,
    pub(super) new: Option<Arc<Value>>,
    /// Whether the code under test made this change, rather than the test or the garbage collector.
    pub(super) by_code_under_test: bool,
}

/// The objects at one revision, by resource and key.
#[derive(Clone, Default)]
pub(super) struct Objects(BTreeMap<&'static str, BTreeMap<String, Arc<Value>>>);

impl Objects {
    pub(super) fn get(&self, resource: &str, key: &str) -> Option<&Arc<Value>> {
        self.0.get(resource)?.get(key)
    }

    pub(super) fn all(&self, resource: &str) -> impl Iterator<Item = (&String, &Arc<Value>)> + use<'_> {
        self.0.get(resource).into_iter().flatten()
    }

    pub(super) fn apply(&mut self, change: &Change) {
        let objects = self.0.entry(change.resource).or_default();
        match &change.new {
            Some(new) => objects.insert(change.key.clone(), Arc::clone(new)),
            None => objects.remove(&change.key),
        };
    }
}

pub(super) fn array_items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// A lab with its garbage collector.
pub(super) struct History {
    pub(super) router: Router,
    pub(super) changes: Vec<Change>,
    config: LabConfig,
    api: Arc<Api>,
    ids: BTreeMap<&'static str, ResourceId>,
    watches: Vec<(&'static str, Watch<LabIndex>)>,
    latest: Objects,
    /// The newest revision that has been recorded.
    recorded: u64,
    _collector: DropGuard,
}

impl History {
    pub(super) fn new(config: LabConfig) -> Self {
        let history = Self::open(config, &[], 0);
        // The initial objects become part of the history, so that a restore keeps their UIDs.
        history.write(|tx| {
            for &id in history.ids.values() {
                for stored in tx.list(id, None) {
                    tx.put(id, stored.parse().unwrap())?;
                }
            }
            Ok(())
        });
        history
    }

    /// Returns a new lab whose objects and resource versions are as they were at the revision `snapshot`. The new lab's revision counter
    /// continues from `revision`.
    pub(super) fn restored(&self, snapshot: u64, revision: u64) -> Self {
        let kept = self.changes.partition_point(|change| change.revision <= snapshot);
        Self::open(self.config.clone(), &self.changes[..kept], revision)
    }

    fn open(config: LabConfig, changes: &[Change], revision: u64) -> Self {
        let lab = Portless::open(&config).unwrap();
        let api = lab.api();
        let id = |group, resource| api.registry.id(group, resource).unwrap();
        let names = RESOURCES.iter().flat_map(|&(group, names)| names.iter().map(move |&name| (group, name)));
        let ids: BTreeMap<_, _> = names.map(|(group, name)| (name, id(group, name))).collect();
        // Writes a filler object repeatedly until the store has reached `revision`.
        let advance = |tx: &mut Tx<'_>, revision| {
            let metadata = json!({"namespace": "default", "name": "filler"});
            let filler = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
            (tx.revision()..revision).try_for_each(|_| tx.put(id("", "configmaps"), filler.clone()).map(drop))
        };
        let mut latest = Objects::default();
        let replay = |tx: &mut Tx<'_>| {
            for change in changes {
                advance(tx, change.revision - 1)?;
                let (namespace, name) = change.key.split_once('/').unwrap_or(("", &change.key));
                let object = Value::clone(change.new.as_ref().or(change.old.as_ref()).unwrap());
                match change.new {
                    Some(_) => tx.put(ids[change.resource], object)?,
                    None => tx.delete(ids[change.resource], namespace, name, object)?,
                };
                latest.apply(change);
            }
            advance(tx, revision)
        };
        api.store.write(replay).unwrap();
        let (recorded, stop) = (api.store.revision(), CancellationToken::new());
        let watches = ids.iter().map(|(&name, &id)| (name, api.store.watch(id, recorded).unwrap())).collect();
        tokio::spawn(gc::run(Arc::clone(&api), stop.clone()));
        let (router, changes, collector) =
            (crate::unauthenticated_router(&lab), changes.to_vec(), stop.drop_guard());
        Self { router, changes, config, api, ids, watches, latest, recorded, _collector: collector }
    }

    pub(super) fn revision(&self) -> u64 {
        self.api.store.revision()
    }

    /// Stores an object without validation, which is much cheaper than a request.
    pub(super) fn put(&self, resource: &str, object: Value) {
        self.write(|tx| tx.put(self.ids[resource], object).map(drop));
    }

    pub(super) fn delete(&self, resource: &str, key: &str) {
        let (namespace, name) = key.split_once('/').unwrap_or(("", key));
        let last = Value::clone(self.latest.get(resource, key).unwrap());
        self.write(|tx| tx.delete(self.ids[resource], namespace, name, last).map(drop));
    }

    fn write(&self, work: impl FnOnce(&mut Tx<'_>) -> Result<(), ObjectError>) {
        self.api.store.write(work).unwrap();
    }

    /// Records and returns the revisions since the last call.
    pub(super) fn record(&mut self, by_code_under_test: bool) -> Vec<Change> {
        if std::mem::replace(&mut self.recorded, self.api.store.revision()) == self.recorded {
            return Vec::new();
        }
        let mut events = Vec::new();
        for (resource, watch) in &mut self.watches {
            events.extend(watch.poll().unwrap().into_iter().map(|event| (*resource, event)));
        }
        events.sort_by_key(|(_, event)| event.revision);
        let first = self.changes.len();
        for (resource, event) in events {
            let key = format!("{}/{}", event.object.namespace, event.object.name);
            let key = key.trim_start_matches('/').to_owned();
            let old = self.latest.get(resource, &key).cloned();
            let new = (event.ty != EventType::Deleted).then(|| Arc::new(event.object.parse().unwrap()));
            let change = Change { revision: event.revision, resource, key, old, new, by_code_under_test };
            self.latest.apply(&change);
            self.changes.push(change);
        }
        self.changes[first..].to_vec()
    }
}
