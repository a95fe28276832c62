//! The cached slices, by the controller that manages them and by their Service.

use std::sync::Arc;

use super::{Home, Index};
use crate::cache::{self, Slice, SliceManager};
use crate::keys;
use crate::objects::{MetaWire, SliceWire};
use crate::text::Text;

/// A slice that still exists, but whose labels no longer name the same controller and Service.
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

/// A change of a slice.
#[derive(Debug, Default)]
pub struct SliceChange {
    /// The controller and Service that the slice has left, if any.
    pub left: Option<SliceLeft>,
    /// The controller and Service to which the slice belongs now, if any.
    pub kept: Option<SliceKept>,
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
        let Some((left, now)) = self.slice_moves(&wire.metadata) else { return SliceChange::default() };
        let kept = now.map(|home| self.put_slice(home, wire));
        SliceChange { left, kept }
    }

    /// Removes a slice from its previous controller and Service if its labels now name another controller or Service. Returns the removed
    /// slice, and the current controller and Service. Returns `None` if none of our controllers manages the slice, either before or now.
    pub(crate) fn slice_moves(&mut self, meta: &MetaWire) -> Option<(Option<SliceLeft>, Option<Home>)> {
        let before = self.home_of(&meta.namespace, &meta.name);
        let now = home(meta);
        if before.is_none() && now.is_none() {
            return None;
        }
        let (namespace, name) = self.names(&meta.namespace, &meta.name);
        self.listings.slices.see(&namespace, &name);
        let now = now.map(|(manager, service)| (manager, self.shared.texts.text(service)));
        let left = before.filter(|before| now.as_ref() != Some(before)).map(|home| {
            // If only the Service label was changed or removed, the slice has not been handed over to another controller.
            let still_kept = cache::manager(meta) == Some(home.0);
            let old = self.forget_slice(&namespace, &name, &home);
            SliceLeft { home, old, still_kept }
        });
        Some((left, now))
    }

    fn put_slice(&mut self, home: Home, wire: SliceWire) -> SliceKept {
        let namespace = self.shared.texts.text(&wire.metadata.namespace);
        let slice = Arc::new(Slice::read(wire, &mut self.shared));
        let space = self.namespaces.entry(namespace).or_default();
        space.homes.insert(Arc::clone(&slice.name), home.clone());
        let set = space.set(home.0, &home.1);
        let old = set.put(Arc::clone(&slice)).filter(|old| old.uid == slice.uid);
        set.settle();
        SliceKept { home, name: Arc::clone(&slice.name), old, new: Some(slice) }
    }

    pub(crate) fn forget_slice(&mut self, namespace: &str, name: &str, home: &Home) -> Option<Arc<Slice>> {
        let space = self.namespaces.get_mut(namespace)?;
        space.homes.remove(name);
        let sets = if home.0 == SliceManager::Slices { &mut space.slices } else { &mut space.mirrors };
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
