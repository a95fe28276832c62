//! Caches the labels of namespaces, by which a ServicePool selects Services, and the pools that namespaces require.

use std::collections::{BTreeMap, BTreeSet};

use foldhash::{HashMap, HashSet};
use service_allocators::ServiceKey;

type Labels = BTreeMap<String, String>;

static NO_LABELS: Labels = Labels::new();

#[derive(Debug, Default)]
pub(crate) struct Namespaces {
    pub(super) labels: HashMap<String, Labels>,
    /// The values of the annotation `require-pool`.
    required_pools: HashMap<String, String>,
    /// The namespaces that are not cached yet, although a watch has already delivered Services in them.
    awaited: BTreeSet<String>,
}

impl Namespaces {
    /// The labels of a namespace.
    pub(crate) fn labels(&self, namespace: &str) -> &BTreeMap<String, String> {
        self.labels.get(namespace).unwrap_or(&NO_LABELS)
    }

    /// The value of a namespace's annotation `require-pool`.
    pub(crate) fn required_pool(&self, namespace: &str) -> Option<&str> {
        self.required_pools.get(namespace).map(String::as_str)
    }

    /// Returns whether the required pool changed.
    pub(super) fn set_required_pool(&mut self, namespace: &str, pool: Option<&str>) -> bool {
        let old = match pool {
            Some(pool) => self.required_pools.insert(namespace.to_owned(), pool.to_owned()),
            None => self.required_pools.remove(namespace),
        };
        old.as_deref() != pool
    }

    /// Records that a Service is cached without its namespace. `services` are all cached Services.
    pub(super) fn await_namespace<'a>(
        &mut self,
        name: &str,
        services: impl ExactSizeIterator<Item = &'a ServiceKey>,
    ) {
        // The namespace may already be deleted, in which case it never arrives and would stay in `awaited` forever. So the set is pruned
        // to the namespaces that still have Services.
        if self.awaited.len() > 2 * services.len() {
            let in_use: HashSet<&str> = services.map(ServiceKey::namespace).collect();
            self.awaited.retain(|name| in_use.contains(name.as_str()));
        }
        self.awaited.insert(name.to_owned());
    }

    /// Returns whether the namespace's Services must be checked again, because they were checked against other labels or none.
    pub(super) fn set_labels(&mut self, name: &str, labels: Labels) -> bool {
        let is_relabelled = self.labels.get(name).is_some_and(|old| *old != labels);
        self.labels.insert(name.to_owned(), labels);
        self.awaited.remove(name) || is_relabelled
    }

    pub(in crate::ledger) fn remove(&mut self, name: &str) {
        self.labels.remove(name);
        self.required_pools.remove(name);
    }

    pub(in crate::ledger) fn names(&self) -> impl Iterator<Item = &str> {
        self.labels.keys().map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use service_allocators::PortSharing;

    use super::*;
    use crate::ledger::LedgerCache;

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
