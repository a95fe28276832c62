//! Stores each record once, and finds it by its name or by its Service.
//!
//! A *record* is an IPAddress or NodePort object. Its *parent* is the Service that the address or port is allocated to.

use std::hash::BuildHasher as _;
use std::sync::Arc;

use foldhash::HashMap;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use service_allocators::ServiceKey;
use smallvec::SmallVec;

use crate::ledger::record::{Record, RecordKind};

#[derive(Debug, Default)]
pub(super) struct RecordTable {
    by_name: HashTable<Arc<Record>>,
    by_parent: HashMap<ServiceKey, SmallVec<Arc<Record>, 2>>,
    hasher: RandomState,
}

fn is_named(kind: RecordKind, name: &str) -> impl Fn(&Arc<Record>) -> bool {
    move |record| record.kind == kind && *record.name == *name
}

impl RecordTable {
    fn hash(hasher: &RandomState, kind: RecordKind, name: &str) -> u64 {
        hasher.hash_one((kind, name))
    }

    /// The record of this kind and name.
    pub(super) fn get(&self, kind: RecordKind, name: &str) -> Option<&Record> {
        let hash = Self::hash(&self.hasher, kind, name);
        self.by_name.find(hash, is_named(kind, name)).map(|record| &**record)
    }

    /// All records.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Record> {
        self.by_name.iter().map(|record| &**record)
    }

    /// The records whose parent is this Service.
    pub(super) fn of(&self, parent: &ServiceKey) -> impl Iterator<Item = &Record> {
        self.by_parent.get(parent).into_iter().flatten().map(|record| &**record)
    }

    /// The records of a Service share one copy of its key. Returns that copy, or `None` if the Service has no records.
    pub(super) fn shared_key(&self, parent: &ServiceKey) -> Option<&ServiceKey> {
        self.by_parent.get_key_value(parent).map(|(key, _)| key)
    }

    /// Adds a record, or replaces the record of the same name.
    pub(super) fn insert(&mut self, record: Record) {
        self.remove(record.kind, &record.name);
        let record = Arc::new(record);
        if let Some(parent) = &record.parent {
            self.by_parent.entry(parent.clone()).or_default().push(Arc::clone(&record));
        }
        let hasher = &self.hasher;
        let hash = |record: &Arc<Record>| Self::hash(hasher, record.kind, &record.name);
        self.by_name.insert_unique(hash(&record), record, hash);
    }

    /// Removes the record of this kind and name.
    pub(super) fn remove(&mut self, kind: RecordKind, name: &str) -> Option<Arc<Record>> {
        let hash = Self::hash(&self.hasher, kind, name);
        let found = self.by_name.find_entry(hash, is_named(kind, name)).ok()?;
        let (record, _) = found.remove();
        if let Some(parent) = &record.parent
            && let Some(parent_records) = self.by_parent.get_mut(parent)
        {
            parent_records.retain(|other| !Arc::ptr_eq(other, &record));
            if parent_records.is_empty() {
                self.by_parent.remove(parent);
            }
        }
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::networking::v1::IPAddress;
    use serde_json::json;

    use super::*;

    fn record(name: &str, parent: &str) -> Record {
        let object = json!({"metadata": {"name": name},
            "spec": {"parentRef": {"resource": "services", "namespace": "shop", "name": parent}}});
        Record::of_address(&serde_json::from_value::<IPAddress>(object).unwrap())
    }

    #[test]
    fn lookups_by_name_and_by_parent_follow_inserts_and_removals() {
        let mut records = RecordTable::default();
        let names = |records: &RecordTable, parent: &str| {
            let parent = ServiceKey::new("shop", parent);
            records.of(&parent).map(|record| record.name.to_string()).collect::<Vec<_>>()
        };
        for name in ["10.0.0.1", "10.0.0.2", "10.0.0.3"] {
            records.insert(record(name, "a"));
        }
        records.insert(record("10.0.0.2", "b"));
        assert_eq!(
            (names(&records, "a"), names(&records, "b")),
            (vec!["10.0.0.1".to_owned(), "10.0.0.3".to_owned()], vec!["10.0.0.2".to_owned()])
        );
        assert_eq!(records.iter().count(), 3);
        assert!(records.get(RecordKind::Address, "10.0.0.2").is_some());
        assert!(records.get(RecordKind::Port, "10.0.0.2").is_none());
        assert!(records.remove(RecordKind::Address, "10.0.0.2").is_some());
        assert!(records.remove(RecordKind::Address, "10.0.0.2").is_none());
        assert_eq!(names(&records, "b"), Vec::<String>::new());
        assert!(records.shared_key(&ServiceKey::new("shop", "b")).is_none());
    }
}
