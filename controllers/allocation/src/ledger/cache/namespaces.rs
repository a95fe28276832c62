//! Caches the labels of namespaces, by which a ServicePool selects Services, and the pools that namespaces require.

use std::collections::{BTreeMap, BTreeSet};

use foldhash::{HashMap, HashSet};
use service_allocators::ServiceKey;

use super::LedgerCache;
use crate::report::trigger::Event;

type Labels = BTreeMap<String, String>;

static NO_LABELS: Labels = Labels::new();

#[derive(Debug, Default)]
pub(super) struct Namespaces {
    pub(super) labels: HashMap<String, Labels>,
    /// The values of the annotation `require-pool`.
    required_pools: HashMap<String, String>,
    /// The namespaces that are not cached yet, although a watch has already delivered Services in them.
    awaited: BTreeSet<String>,
}

impl LedgerCache {
    /// The labels of a namespace.
    pub(crate) fn labels(&self, namespace: &str) -> &BTreeMap<String, String> {
        self.namespaces.labels.get(namespace).unwrap_or(&NO_LABELS)
    }

    /// The value of a namespace's annotation `require-pool`.
    pub(crate) fn required_pool(&self, namespace: &str) -> Option<&str> {
        self.namespaces.required_pools.get(namespace).map(String::as_str)
    }

    pub(crate) fn set_required_pool(&mut self, namespace: &str, pool: Option<&str>) {
        if self.required_pool(namespace) == pool {
            return;
        }
        match pool {
            Some(pool) => self.namespaces.required_pools.insert(namespace.to_owned(), pool.to_owned()),
            None => self.namespaces.required_pools.remove(namespace),
        };
        let pending = self.pending_services().iter().filter(|key| key.namespace() == namespace);
        for key in pending.cloned().collect::<Vec<_>>() {
            self.changes.note_service_change(&key, &(Event::RangesOrPools, None));
        }
    }

    /// Records that a Service is cached without its namespace.
    pub(super) fn await_namespace(&mut self, name: &str) {
        // The namespace may already be deleted, in which case it never arrives and would stay in `awaited` forever. So the set is pruned
        // to the namespaces that still have Services.
        if self.namespaces.awaited.len() > 2 * self.services.by_key.len() {
            let in_use: HashSet<&str> = self.services.by_key.keys().map(ServiceKey::namespace).collect();
            self.namespaces.awaited.retain(|name| in_use.contains(name.as_str()));
        }
        self.namespaces.awaited.insert(name.to_owned());
    }

    pub(crate) fn set_namespace(&mut self, name: String, labels: Labels) {
        let was_awaited = self.namespaces.awaited.remove(&name);
        let is_relabelled = self.namespaces.labels.get(&name).is_some_and(|old| *old != labels);
        let changed = (was_awaited || is_relabelled).then(|| name.clone());
        self.namespaces.labels.insert(name, labels);
        if let Some(name) = changed {
            self.recheck_namespace(&name);
        }
    }

    pub(in crate::ledger) fn remove_namespace(&mut self, name: &str) {
        self.namespaces.labels.remove(name);
        self.namespaces.required_pools.remove(name);
    }

    pub(in crate::ledger) fn namespaces(&self) -> impl Iterator<Item = &str> {
        self.namespaces.labels.keys().map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use service_allocators::PortSharing;

    use super::*;

    #[test]
    fn await_namespace_forgets_the_namespaces_that_have_no_services_left() {
        let mut cache = LedgerCache::new("30000-32767".parse().unwrap(), PortSharing::WithinService);
        let service = |namespace: &str| {
            serde_json::from_value(json!({"metadata": {"namespace": namespace, "name": "web"}})).unwrap()
        };
        cache.set_service(&service("kept"), 0);
        for namespace in (0..100).map(|number| format!("deleted-{number}")) {
            cache.set_service(&service(&namespace), 0);
            cache.remove_service(&ServiceKey::new(&namespace, "web"), 0);
        }
        let awaited = &cache.namespaces.awaited;
        assert!(awaited.contains("kept") && awaited.len() < 10, "{awaited:?}");
    }
}
