//! The cached slices, grouped by [`SliceOwner`]: the controller that manages a slice, and the Service to which the slice belongs.

use std::sync::Arc;

use service_api::keys;
use service_client::objects::{MetaWire, SliceWire};
use service_client::text::Text;

use super::{Index, SliceOwner};
use crate::objects::{self, Slice, SliceManager};

/// A new or updated slice that one of our controllers manages for a Service.
#[derive(Debug)]
pub struct ManagedSlice {
    /// Its controller and Service.
    pub owner: SliceOwner,
    /// The slice as it was cached before, if the cached slice had the same UID.
    pub old: Option<Arc<Slice>>,
    /// The current slice.
    pub new: Arc<Slice>,
}

/// A change of a slice.
#[derive(Debug, Default)]
pub struct SliceChange {
    /// The previous owner and the previous slice, if the labels no longer name that owner.
    pub left: Option<(SliceOwner, Arc<Slice>)>,
    /// The slice, if it has an owner now.
    pub managed: Option<ManagedSlice>,
}

/// The controller and the Service that a slice's labels name.
fn labeled_owner(meta: &MetaWire) -> Option<(SliceManager, &str)> {
    let service =
        service_client::objects::metadata::label(meta, keys::SERVICE_NAME).filter(|s| !s.is_empty())?;
    Some((objects::manager(meta)?, service))
}

impl Index {
    /// The controller and the Service of the cached slice with this name.
    #[must_use]
    pub fn owner_of(&self, namespace: &str, name: &str) -> Option<SliceOwner> {
        self.namespaces.get(namespace)?.slice_owners.get(name).cloned()
    }

    /// Replaces the cached slice of this name, whatever its resource version.
    pub fn apply_slice(&mut self, wire: SliceWire) -> SliceChange {
        let meta = &wire.metadata;
        let old_owner = self.owner_of(&meta.namespace, &meta.name);
        let owner = labeled_owner(meta).map(|(manager, service)| (manager, self.shared.texts.text(service)));
        if old_owner.is_none() && owner.is_none() {
            return SliceChange::default();
        }
        let (namespace, name) = self.names(&meta.namespace, &meta.name);
        self.listings.slices.see(|| (Arc::clone(&namespace), Arc::clone(&name)));
        let left = if old_owner == owner { None } else { self.delete_slice(&namespace, &name) };
        SliceChange { left, managed: owner.map(|owner| self.put_slice(namespace, owner, wire)) }
    }

    fn put_slice(&mut self, namespace: Text, owner: SliceOwner, wire: SliceWire) -> ManagedSlice {
        let new = Arc::new(Slice::read(wire, &mut self.shared));
        let ns_cache = self.namespaces.entry(namespace).or_default();
        ns_cache.slice_owners.insert(Arc::clone(&new.name), owner.clone());
        let set = ns_cache.set(owner.0, &owner.1);
        let old = set.put(Arc::clone(&new)).filter(|old| old.uid == new.uid);
        set.settle();
        ManagedSlice { owner, old, new }
    }

    /// Removes a slice. Returns its controller and Service, and the slice as it was cached.
    pub fn delete_slice(&mut self, namespace: &str, name: &str) -> Option<(SliceOwner, Arc<Slice>)> {
        let ns_cache = self.namespaces.get_mut(namespace)?;
        let owner = ns_cache.slice_owners.remove(name)?;
        let sets = if owner.0 == SliceManager::Slices { &mut ns_cache.slices } else { &mut ns_cache.mirrors };
        let set = sets.get_mut(&owner.1)?;
        let old = set.remove(name);
        set.settle();
        if set.slices().is_empty() {
            sets.remove(&owner.1);
        }
        Some((owner, old?))
    }
}
