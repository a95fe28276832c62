//! Detects the objects that were deleted while a watch was down: a cached object that is missing from a relist counts as deleted.
//!
//! While a list request is in progress, this module records the names of the returned objects. It does not store the objects themselves.

use std::sync::Arc;

use foldhash::HashSet;

use super::Index;
use crate::objects::ObjectKind;
use crate::text::Text;

/// The names that the current list request for one kind has returned so far. Between lists, nothing is recorded.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    seen: Option<HashSet<(Text, Text)>>,
}

impl Listing {
    /// Starts to track a new list.
    pub(crate) fn begin(&mut self) {
        self.seen = Some(HashSet::default());
    }

    /// Records that the list contains an object.
    pub(crate) fn see(&mut self, namespace: &str, name: &Text) {
        if let Some(seen) = &mut self.seen {
            seen.insert((namespace.into(), Arc::clone(name)));
        }
    }

    /// Ends the list, and returns the `cached` objects that it did not contain.
    fn finish(&mut self, cached: impl Iterator<Item = (Text, Text)>) -> Vec<(Text, Text)> {
        let Some(seen) = self.seen.take() else { return Vec::new() };
        cached.filter(|key| !seen.contains(key)).collect()
    }
}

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
    /// IPAddresses.
    pub(crate) addresses: Listing,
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
            ObjectKind::Endpoints => &mut self.endpoints,
            // IPAddresses are the only other kind in the index.
            _ => &mut self.addresses,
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
    pub const fn is_listing_services(&self) -> bool {
        self.listings.services.seen.is_some()
    }

    /// Records that an object exists although it could not be decoded, so that the current list does not count it as deleted.
    pub(crate) fn mark_listed(&mut self, kind: ObjectKind, namespace: &str, name: &str) {
        let name = self.shared.texts.text(name);
        self.listings.of(kind).see(namespace, &name);
    }

    /// Marks an object that exists but failed to decode. The mark stays until the object is deleted.
    pub fn mark_undecodable(&mut self, kind: ObjectKind, namespace: &str, name: &str) {
        self.mark_listed(kind, namespace, name);
        let key = self.names(namespace, name);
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
        let listing = match kind {
            ObjectKind::Nodes => &mut self.listings.nodes,
            ObjectKind::Services => &mut self.listings.services,
            ObjectKind::Pods => &mut self.listings.pods,
            ObjectKind::Slices => &mut self.listings.slices,
            ObjectKind::Endpoints => &mut self.listings.endpoints,
            _ => &mut self.listings.addresses,
        };
        if let Some(seen) = &listing.seen {
            self.listings.undecodable.retain(|(object_kind, key)| *object_kind != kind || seen.contains(key));
        }
        match kind {
            ObjectKind::Nodes => listing.finish(self.nodes.keys().map(|name| ("".into(), Arc::clone(name)))),
            ObjectKind::Services => {
                listing.finish(namespaces.iter().flat_map(|(ns, s)| with_namespace(ns, s.services.keys())))
            }
            ObjectKind::Pods => {
                listing.finish(namespaces.iter().flat_map(|(ns, s)| with_namespace(ns, s.pods.names())))
            }
            ObjectKind::Slices => listing
                .finish(namespaces.iter().flat_map(|(ns, s)| with_namespace(ns, s.slice_owners.keys()))),
            ObjectKind::Endpoints => {
                listing.finish(namespaces.iter().flat_map(|(ns, s)| with_namespace(ns, s.endpoints.keys())))
            }
            _ => listing.finish(self.addresses.keys().map(|ip| ("".into(), ip.to_string().into()))),
        }
    }
}

fn with_namespace<'a>(
    namespace: &'a Text,
    names: impl Iterator<Item = &'a Text> + 'a,
) -> impl Iterator<Item = (Text, Text)> + 'a {
    names.map(|name| (Arc::clone(namespace), Arc::clone(name)))
}
