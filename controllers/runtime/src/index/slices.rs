//! The cached slices, by the controller that manages them and by their Service.

use std::sync::Arc;

use super::{Home, Index};
use crate::cache::{self, Slice, SliceManager};
use crate::keys;
use crate::objects::{MetaWire, SliceWire};
use crate::text::Text;

/// A slice that is no longer kept for a Service, though it is still there.
#[derive(Debug)]
pub struct SliceLeft {
    /// Who kept it, and for which Service.
    pub home: Home,
    /// What it was.
    pub old: Option<Arc<Slice>>,
    /// Whether the same controller is still named as its manager.
    pub still_kept: bool,
}

/// A slice that is kept for a Service and is not what it was.
#[derive(Debug)]
pub struct SliceKept {
    /// Who keeps it, and for which Service.
    pub home: Home,
    /// Its name.
    pub name: Text,
    /// What it was, if it is the same object.
    pub old: Option<Arc<Slice>>,
    /// What it is; none if only its metadata came, so that the rest has to be read.
    pub new: Option<Arc<Slice>>,
}

/// What an event of a slice changed.
#[derive(Debug, Default)]
pub struct SliceChange {
    /// Whose it was.
    pub left: Option<SliceLeft>,
    /// Whose it is.
    pub kept: Option<SliceKept>,
}

/// Who keeps a slice with this metadata, and for which Service.
pub(crate) fn home(meta: &MetaWire) -> Option<(SliceManager, &str)> {
    let service = cache::label(meta, keys::SERVICE_NAME).filter(|s| !s.is_empty())?;
    Some((cache::manager(meta)?, service))
}

impl Index {
    /// Who keeps the slice of this name, and for which Service.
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

    /// Takes the slice out of its old home if that has changed; gives both. Nothing if the slice is nobody's here.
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
            // Another Service's now, or nobody's, but still this controller's: nobody asked it to stop.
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

    /// Takes out a slice that is gone; gives whose it was and what it was.
    pub fn slice_gone(&mut self, namespace: &str, name: &str) -> Option<(Home, Option<Arc<Slice>>)> {
        let home = self.home_of(namespace, name)?;
        let old = self.forget_slice(namespace, name, &home);
        Some((home, old))
    }
}
