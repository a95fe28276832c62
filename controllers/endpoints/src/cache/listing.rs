//! Detects the objects that were deleted while a watch was down: a cached object that is missing from a relist counts as deleted.
//!
//! While a list request is in progress, this module records the names of the returned objects. It does not store the objects themselves.

use std::sync::Arc;

use foldhash::HashSet;
use service_client::objects::ObjectKind;
use service_client::text::Text;

use super::Index;

/// The current list of one kind, by namespace and name.
type Listing = service_client::watch::listing::Listing<(Text, Text)>;

/// The progress of the current list of each kind.
#[derive(Debug, Default)]
pub(crate) struct Listings {
    /// Nodes.
    pub(crate) nodes: Listing,
    /// Services.
    pub(crate) services: Listing,
    /// Pods.
    pub(crate) pods: Listing,
    /// Slices.
    pub(crate) slices: Listing,
    /// Endpoints.
    pub(crate) endpoints: Listing,
    /// The objects that have failed to decode at least once and have not been deleted since.
    undecodable: HashSet<(ObjectKind, (Text, Text))>,
}

impl Listings {
    /// Returns the progress of the current list of a kind.
    fn of(&mut self, kind: ObjectKind) -> &mut Listing {
        match kind {
            ObjectKind::Nodes => &mut self.nodes,
            ObjectKind::Services => &mut self.services,
            ObjectKind::Pods => &mut self.pods,
            ObjectKind::Slices => &mut self.slices,
            // Endpoints are the only other kind in the index.
            _ => &mut self.endpoints,
        }
    }
}

/// The namespace and name of each cached object that was missing from a list.
pub(crate) type Missing = Vec<(Text, Text)>;

impl Index {
    /// Records that a list of this kind has begun.
    pub fn list_begins(&mut self, kind: ObjectKind) {
        // If no pod is cached, no cached pod can be missing from the list. Tracking the listed names would only raise the peak memory.
        if kind == ObjectKind::Pods
            && self.namespaces.values().all(|ns_cache| ns_cache.pods.names().next().is_none())
        {
            self.listings.pods = Listing::default();
            return;
        }
        self.listings.of(kind).begin();
    }

    /// Whether a list of Services is in progress.
    #[must_use]
    pub(crate) const fn is_listing_services(&self) -> bool {
        self.listings.services.is_in_progress()
    }

    /// Marks an object that exists but failed to decode. The mark stays until the object is deleted.
    pub fn mark_undecodable(&mut self, kind: ObjectKind, namespace: &str, name: &str) {
        let key = self.names(namespace, name);
        self.listings.of(kind).see(|| key.clone());
        self.listings.undecodable.insert((kind, key));
    }

    /// Forgets that an object failed to decode, because the object has been deleted.
    pub fn clear_undecodable(&mut self, kind: ObjectKind, namespace: &str, name: &str) {
        if !self.listings.undecodable.is_empty() {
            self.listings.undecodable.remove(&(kind, (namespace.into(), name.into())));
        }
    }

    /// Whether an object is marked as undecodable. Such an object exists in the cluster even if it is missing from the cache, so its
    /// dependents must not be deleted.
    #[must_use]
    pub fn is_undecodable(&self, kind: ObjectKind, namespace: &Text, name: &Text) -> bool {
        self.listings.undecodable.contains(&(kind, (Arc::clone(namespace), Arc::clone(name))))
    }

    /// Completes the list of this kind. Returns the cached objects that the list did not contain. Those objects have been deleted.
    #[must_use = "the missing objects have to be removed from the cache"]
    pub fn list_ends(&mut self, kind: ObjectKind) -> Missing {
        self.nodes_are_unknown &= kind != ObjectKind::Nodes;
        let namespaces = &self.namespaces;
        let mut listing = std::mem::take(self.listings.of(kind));
        self.listings.undecodable.retain(|(object_kind, key)| *object_kind != kind || !listing.lacks(key));
        match kind {
            ObjectKind::Nodes => listing.end(self.nodes.keys().map(|name| ("".into(), Arc::clone(name)))),
            ObjectKind::Services => {
                listing.end(namespaces.iter().flat_map(|(ns, s)| with_namespace(ns, s.services.keys())))
            }
            ObjectKind::Pods => {
                listing.end(namespaces.iter().flat_map(|(ns, s)| with_namespace(ns, s.pods.names())))
            }
            ObjectKind::Slices => {
                listing.end(namespaces.iter().flat_map(|(ns, s)| with_namespace(ns, s.slice_owners.keys())))
            }
            _ => listing.end(namespaces.iter().flat_map(|(ns, s)| with_namespace(ns, s.endpoints.keys()))),
        }
    }
}

fn with_namespace<'a>(
    namespace: &'a Text,
    names: impl Iterator<Item = &'a Text> + 'a,
) -> impl Iterator<Item = (Text, Text)> + 'a {
    names.map(|name| (Arc::clone(namespace), Arc::clone(name)))
}
