//! The labels of namespaces, by which pools select Services.

use std::collections::{BTreeMap, BTreeSet};

use foldhash::HashMap;

use super::LedgerCache;

type Labels = BTreeMap<String, String>;

static NO_LABELS: Labels = Labels::new();

#[derive(Debug, Default)]
pub(super) struct Namespaces {
    pub(super) labels: HashMap<String, Labels>,
    /// The namespaces whose Services arrived before they did.
    pub(super) awaited: BTreeSet<String>,
}

impl LedgerCache {
    /// The labels of a namespace.
    pub fn labels(&self, namespace: &str) -> &BTreeMap<String, String> {
        self.namespaces.labels.get(namespace).unwrap_or(&NO_LABELS)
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
    }

    pub(in crate::ledger) fn namespaces(&self) -> impl Iterator<Item = &str> {
        self.namespaces.labels.keys().map(String::as_str)
    }
}
