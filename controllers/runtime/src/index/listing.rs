//! Detects the objects that were deleted while a watch was down: a cached object that is missing from a relist counts as deleted.
//!
//! This module tracks only the names that the current list has returned, not the objects.

use std::sync::Arc;

use foldhash::HashSet;

use super::Index;
use crate::objects::ObjectKind;
use crate::text::Text;

/// The progress of the current list of one kind, if a list is in progress.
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

    /// Ends the list, and returns the `known` objects that it did not contain.
    fn missing(&mut self, known: impl Iterator<Item = (Text, Text)>) -> Vec<(Text, Text)> {
        let Some(seen) = self.seen.take() else { return Vec::new() };
        known.filter(|key| !seen.contains(key)).collect()
    }
}

/// The progress of the current list of each kind.
#[derive(Debug, Default)]
pub(crate) struct Listings {
    /// Nodes.
    pub nodes: Listing,
    /// Services.
    pub services: Listing,
    /// Pods.
    pub pods: Listing,
    /// Slices.
    pub slices: Listing,
    /// Endpoints.
    pub endpoints: Listing,
    /// IPAddresses.
    pub addresses: Listing,
    /// The objects that still exist and that failed to decode in at least one version.
    undecodable: HashSet<(ObjectKind, (Text, Text))>,
}

impl Listings {
    /// Returns the list of a kind.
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
    #[allow(deprecated, reason = "the deprecated write records follow the lists")]
    pub fn list_begins(&mut self, kind: ObjectKind) {
        // If no pod is cached, no cached pod can be missing from the list. Tracking the listed names would only raise the peak memory.
        if kind == ObjectKind::Pods
            && self.namespaces.values().all(|space| space.pods.names().next().is_none())
        {
            self.listings.pods = Listing::default();
            return;
        }
        self.listings.of(kind).begin();
        self.write_records.list_begins(kind);
    }

    /// Records that an object exists although it could not be decoded, so that the current list does not count it as deleted.
    pub fn is_there(&mut self, kind: ObjectKind, namespace: &str, name: &str) {
        let name = self.shared.texts.text(name);
        self.listings.of(kind).see(namespace, &name);
    }

    /// Records an object that exists but failed to decode, until it is deleted.
    pub fn mark_undecodable(&mut self, kind: ObjectKind, namespace: &str, name: &str) {
        self.is_there(kind, namespace, name);
        let key = self.names(namespace, name);
        self.listings.undecodable.insert((kind, key));
    }

    /// Forgets that an object failed to decode, because the object has been deleted.
    pub fn clear_undecodable(&mut self, kind: ObjectKind, namespace: &str, name: &str) {
        if !self.listings.undecodable.is_empty() {
            self.listings.undecodable.remove(&(kind, (namespace.into(), name.into())));
        }
    }

    /// Whether an object is marked as undecodable. It exists even if it is not cached, so the objects that depend on it must not be
    /// deleted.
    #[must_use]
    pub fn is_undecodable(&self, kind: ObjectKind, namespace: &Text, name: &Text) -> bool {
        self.listings.undecodable.contains(&(kind, (Arc::clone(namespace), Arc::clone(name))))
    }

    /// Completes the list of this kind. Returns the cached objects that the list did not contain. Those objects have been deleted.
    #[must_use = "the missing objects have to be removed from the cache"]
    #[allow(deprecated, reason = "the deprecated write records follow the lists")]
    pub fn list_ends(&mut self, kind: ObjectKind) -> Missing {
        let spaces = &self.namespaces;
        let listing = match kind {
            ObjectKind::Nodes => &mut self.listings.nodes,
            ObjectKind::Services => &mut self.listings.services,
            ObjectKind::Pods => &mut self.listings.pods,
            ObjectKind::Slices => &mut self.listings.slices,
            ObjectKind::Endpoints => &mut self.listings.endpoints,
            _ => &mut self.listings.addresses,
        };
        if let Some(seen) = &listing.seen {
            self.listings.undecodable.retain(|(of, key)| *of != kind || seen.contains(key));
        }
        let missing = match kind {
            ObjectKind::Nodes => listing.missing(self.nodes.keys().map(|name| ("".into(), Arc::clone(name)))),
            ObjectKind::Services => {
                listing.missing(spaces.iter().flat_map(|(ns, s)| pairs(ns, s.services.keys())))
            }
            ObjectKind::Pods => listing.missing(spaces.iter().flat_map(|(ns, s)| pairs(ns, s.pods.names()))),
            ObjectKind::Slices => {
                listing.missing(spaces.iter().flat_map(|(ns, s)| pairs(ns, s.homes.keys())))
            }
            ObjectKind::Endpoints => {
                listing.missing(spaces.iter().flat_map(|(ns, s)| pairs(ns, s.endpoints.keys())))
            }
            _ => listing.missing(self.addresses.keys().map(|ip| ("".into(), ip.to_string().into()))),
        };
        self.write_records.list_ends(kind);
        missing
    }
}

fn pairs<'a>(
    namespace: &'a Text,
    names: impl Iterator<Item = &'a Text> + 'a,
) -> impl Iterator<Item = (Text, Text)> + 'a {
    names.map(|name| (Arc::clone(namespace), Arc::clone(name)))
}
