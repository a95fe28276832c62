//! The labels of a Service, packed to save memory. The ledger keeps the labels of every Service, and reads them only to match pools.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashSet;

/// Valid label keys and values never contain this separator.
const SEPARATOR: &str = "\0";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PackedLabels {
    keys: Arc<str>,
    values: Box<str>,
}

impl PackedLabels {
    pub(super) fn new(labels: &BTreeMap<String, String>) -> Self {
        let (keys, values): (Vec<&str>, Vec<&str>) =
            labels.iter().map(|(key, value)| (&**key, &**value)).unzip();
        Self { keys: keys.join(SEPARATOR).into(), values: values.join(SEPARATOR).into() }
    }

    /// Shares the memory of the label keys with other Services. A cluster has few distinct sets of label keys.
    pub(super) fn share_keys(&mut self, sets: &mut HashSet<Arc<str>>) {
        if let Some(keys) = sets.get(&self.keys) {
            self.keys = Arc::clone(keys);
            return;
        }
        if sets.len() == sets.capacity() {
            sets.retain(|keys| Arc::strong_count(keys) > 1);
        }
        sets.insert(Arc::clone(&self.keys));
    }

    pub(super) fn unpack(&self) -> BTreeMap<String, String> {
        let pairs = self.keys.split_terminator(SEPARATOR).zip(self.values.split(SEPARATOR));
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
}
