//! The cached slices, grouped by [`Home`]. The home of a slice consists of the controller that manages it and the Service it belongs to.

use std::sync::Arc;

use super::{Home, Index};
use crate::cache::{self, Slice, SliceManager};
use crate::keys;
use crate::objects::{MetaWire, SliceWire};
use crate::text::Text;

/// A slice that has left its home: it still exists, but its labels no longer name the same controller and Service.
#[derive(Debug)]
pub struct SliceLeft {
    /// Its previous controller and Service.
    pub home: Home,
    /// The slice as it was cached before.
    pub old: Option<Arc<Slice>>,
    /// Whether its `managed-by` label still names the same controller.
    pub still_kept: bool,
}

/// A new or updated slice that one of our controllers manages for a Service.
#[derive(Debug)]
pub struct SliceKept {
    /// Its controller and Service.
    pub home: Home,
    /// Its name.
    pub name: Text,
    /// The slice as it was cached before, if the cached slice had the same UID.
    pub old: Option<Arc<Slice>>,
    /// The current slice, or `None` if only its metadata was received and the rest has to be read.
    pub new: Option<Arc<Slice>>,
}
pub use SliceKept as ManagedSlice;

/// A change of a slice.
#[derive(Debug, Default)]
pub struct SliceChange {
    /// The controller and Service that the slice has left, if any.
    pub left: Option<SliceLeft>,
    /// The controller and Service to which the slice belongs now, if any.
    pub kept: Option<ManagedSlice>,
}

/// The controller and the Service that a slice's labels name.
pub(crate) fn home(meta: &MetaWire) -> Option<(SliceManager, &str)> {
    let service = cache::label(meta, keys::SERVICE_NAME).filter(|s| !s.is_empty())?;
    Some((cache::manager(meta)?, service))
}

impl Index {
    /// The controller and the Service of the cached slice with this name.
    #[must_use]
    pub fn home_of(&self, namespace: &str, name: &str) -> Option<Home> {
        self.namespaces.get(namespace)?.homes.get(name).cloned()
    }

    /// Replaces the cached slice of this name, whatever its resource version.
    pub fn apply_slice(&mut self, wire: SliceWire) -> SliceChange {
        let Some((left, current_home)) = self.slice_moves(&wire.metadata) else {
            return SliceChange::default();
        };
        let kept = current_home.map(|home| self.put_slice(home, wire));
        SliceChange { left, kept }
    }

    /// If the labels of a slice now name a different home, removes the slice from its previous home.
    ///
    /// Returns the removed slice and the current home. Returns `None` if the slice had no home before and has no home now.
    pub(crate) fn slice_moves(&mut self, meta: &MetaWire) -> Option<(Option<SliceLeft>, Option<Home>)> {
        let old_home = self.home_of(&meta.namespace, &meta.name);
        let new_home = home(meta);
        if old_home.is_none() && new_home.is_none() {
            return None;
        }
        let (namespace, name) = self.names(&meta.namespace, &meta.name);
        self.listings.slices.see(&namespace, &name);
        let new_home = new_home.map(|(manager, service)| (manager, self.shared.texts.text(service)));
        let left = old_home.filter(|old_home| new_home.as_ref() != Some(old_home)).map(|home| {
            // If only the Service label was changed or removed, the slice has not been handed over to another controller.
            let has_same_manager = cache::manager(meta) == Some(home.0);
            let old = self.forget_slice(&namespace, &name, &home);
            SliceLeft { home, old, still_kept: has_same_manager }
        });
        Some((left, new_home))
    }

    fn put_slice(&mut self, home: Home, wire: SliceWire) -> ManagedSlice {
        let namespace = self.shared.texts.text(&wire.metadata.namespace);
        let slice = Arc::new(Slice::read(wire, &mut self.shared));
        let ns_cache = self.namespaces.entry(namespace).or_default();
        ns_cache.homes.insert(Arc::clone(&slice.name), home.clone());
        let set = ns_cache.set(home.0, &home.1);
        let old = set.put(Arc::clone(&slice)).filter(|old| old.uid == slice.uid);
        set.settle();
        ManagedSlice { home, name: Arc::clone(&slice.name), old, new: Some(slice) }
    }

    pub(crate) fn forget_slice(&mut self, namespace: &str, name: &str, home: &Home) -> Option<Arc<Slice>> {
        let ns_cache = self.namespaces.get_mut(namespace)?;
        ns_cache.homes.remove(name);
        let sets = if home.0 == SliceManager::Slices { &mut ns_cache.slices } else { &mut ns_cache.mirrors };
        let set = sets.get_mut(&home.1)?;
        let old = set.remove(name);
        set.settle();
        if set.slices().is_empty() {
            sets.remove(&home.1);
        }
        old
    }

    /// Removes a deleted slice. Returns its controller and Service, and the slice as it was cached.
    pub fn slice_gone(&mut self, namespace: &str, name: &str) -> Option<(Home, Option<Arc<Slice>>)> {
        let home = self.home_of(namespace, name)?;
        let old = self.forget_slice(namespace, name, &home);
        Some((home, old))
    }
}
