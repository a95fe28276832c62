//! An index that finds Services by a key, such as an address. Several Services can have the same key.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use crate::service_key::ServiceKey;

/// The Services of each key. A key without Services has no entry.
#[derive(Debug)]
pub(super) struct Index<K>(BTreeMap<K, BTreeSet<ServiceKey>>);

impl<K> Default for Index<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> Index<K> {
    pub(super) fn get(&self, key: &K) -> impl Iterator<Item = &ServiceKey> + use<'_, K> {
        self.0.get(key).into_iter().flatten()
    }

    pub(super) fn contains(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }

    /// The Services of each key in a range.
    pub(super) fn in_range(&self, keys: RangeInclusive<K>) -> impl Iterator<Item = &BTreeSet<ServiceKey>> {
        self.0.range(keys).map(|(_, services)| services)
    }

    /// Moves a Service from the keys `old` to the keys `new`.
    pub(super) fn replace(&mut self, service: &ServiceKey, old: &[K], new: &[K]) {
        for key in old {
            let Some(services) = self.0.get_mut(key) else { continue };
            services.remove(service);
            if services.is_empty() {
                self.0.remove(key);
            }
        }
        for key in new {
            self.0.entry(key.clone()).or_default().insert(service.clone());
        }
    }
}
