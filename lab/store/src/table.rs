//! The live objects of one resource, in the order in which Kubernetes lists them. This module takes no locks and assigns no revisions.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, btree_map},
    ops::Bound,
    slice,
    sync::Arc,
};

use super::types::Stored;

type ObjectsByName = BTreeMap<Arc<str>, Arc<Stored>>;

/// Objects by namespace and name. A namespace without objects has no entry.
#[derive(Default)]
pub(super) struct Table {
    /// Sorted by [`namespace_order`].
    namespaces: Vec<(Arc<str>, ObjectsByName)>,
    count: usize,
    body_bytes: usize,
}

/// Compares namespaces for a list across all namespaces. The order is the same as for etcd's `namespace/name` keys: the slash sorts after
/// `-`, so `kube-system` comes before `kube`.
fn namespace_order(left: &str, right: &str) -> Ordering {
    left.bytes().chain(*b"/").cmp(right.bytes().chain(*b"/"))
}

impl Table {
    fn position(&self, namespace: &str) -> Result<usize, usize> {
        self.namespaces.binary_search_by(|(existing, _)| namespace_order(existing, namespace))
    }

    /// The object of that name.
    pub(super) fn get(&self, namespace: &str, name: &str) -> Option<&Arc<Stored>> {
        self.namespaces[self.position(namespace).ok()?].1.get(name)
    }

    /// Returns the number of objects, in constant time.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// The total size of all objects' JSON, in bytes.
    pub(super) fn body_bytes(&self) -> usize {
        self.body_bytes
    }

    /// Inserts an object, replacing its previous version.
    pub(super) fn insert(&mut self, stored: Arc<Stored>) {
        let at = match self.position(&stored.namespace) {
            Ok(at) => at,
            Err(at) => {
                self.namespaces.insert(at, (Arc::clone(&stored.namespace), ObjectsByName::new()));
                at
            }
        };
        self.body_bytes += stored.body.len();
        match self.namespaces[at].1.insert(Arc::clone(&stored.name), stored) {
            Some(old) => self.body_bytes -= old.body.len(),
            None => self.count += 1,
        }
    }

    /// Removes an object.
    pub(super) fn remove(&mut self, namespace: &str, name: &str) {
        let Ok(at) = self.position(namespace) else { return };
        if let Some(old) = self.namespaces[at].1.remove(name) {
            self.body_bytes -= old.body.len();
            self.count -= 1;
        }
        if self.namespaces[at].1.is_empty() {
            self.namespaces.remove(at);
        }
    }

    /// Returns the objects of one namespace (or of all). If `after` is set, the list starts just past that (namespace, name) key.
    pub(super) fn list(&self, namespace: Option<&str>, after: Option<(&str, &str)>) -> Objects<'_> {
        let from = after.map_or(0, |(namespace, _)| self.position(namespace).unwrap_or_else(|at| at));
        let range = match namespace.map(|namespace| self.position(namespace)) {
            None => from..self.namespaces.len(),
            Some(Ok(at)) if at >= from => at..at + 1,
            Some(_) => 0..0,
        };
        let mut rest = self.namespaces[range].iter();
        let current = rest.next().map_or_else(Default::default, |(namespace, names)| match after {
            Some((after, name)) if after == &**namespace => {
                names.range::<str, _>((Bound::Excluded(name), Bound::Unbounded))
            }
            _ => names.range::<str, _>(..),
        });
        Objects { current, rest }
    }
}

/// Objects in list order: by `namespace/name` as bytes.
#[derive(Clone, Debug)]
pub(super) struct Objects<'a> {
    current: btree_map::Range<'a, Arc<str>, Arc<Stored>>,
    rest: slice::Iter<'a, (Arc<str>, ObjectsByName)>,
}

impl<'a> Iterator for Objects<'a> {
    type Item = &'a Arc<Stored>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((_, stored)) = self.current.next() {
                return Some(stored);
            }
            self.current = self.rest.next()?.1.range::<str, _>(..);
        }
    }
}
