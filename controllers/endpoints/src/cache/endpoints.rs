//! The cached Endpoints objects.

use std::sync::Arc;

use service_api::keys;
use service_client::objects::{EndpointsWire, MetaWire};
use service_client::text::{Labels, Text, Uid};

use super::Index;
use crate::objects::subsets::{Subset, digest};
use crate::objects::{Interners, Owner, version};

/// The cached form of an `Endpoints` object. Its addresses are cached only if they may have to be mirrored.
#[derive(Clone, Debug)]
pub struct EndpointsObject {
    /// `metadata.uid`.
    pub uid: Uid,
    /// `metadata.resourceVersion`.
    pub version: u64,
    /// `metadata.labels`.
    pub labels: Labels,
    /// `metadata.annotations`.
    pub annotations: Labels,
    /// `metadata.ownerReferences`.
    pub owners: Arc<[Owner]>,
    /// `metadata.finalizers`.
    pub finalizers: Arc<[Text]>,
    /// Whether it has a `deletionTimestamp`.
    pub deleting: bool,
    /// A hash of the subsets, or `None` if they have not been read.
    pub digest: Option<u64>,
    /// The number of ready addresses, or 0 if the subsets have not been read.
    pub ready: usize,
    /// The subsets. This is `None` if they have not been read, or if the Endpoints controller wrote the object.
    pub subsets: Option<Arc<Vec<Subset>>>,
}

impl EndpointsObject {
    /// Converts a decoded object, with its addresses.
    pub fn read(wire: EndpointsWire, interners: &mut Interners) -> Self {
        let namespace = &wire.metadata.namespace;
        let subsets: Vec<Subset> =
            wire.subsets.into_iter().map(|s| Subset::read(s, namespace, interners)).collect();
        let object = Self::read_metadata(&wire.metadata, interners);
        let ready = subsets.iter().map(|subset| subset.ready.len()).sum();
        Self { digest: Some(digest(&subsets)), ready, subsets: Some(Arc::new(subsets)), ..object }
    }

    /// Converts the metadata of an object. Its addresses are unknown.
    pub(crate) fn read_metadata(meta: &MetaWire, interners: &mut Interners) -> Self {
        Self {
            uid: meta.uid.as_str().into(),
            version: version(meta),
            labels: interners.texts.labels(&meta.labels.0),
            annotations: interners.texts.labels(&meta.annotations.0),
            owners: meta.owner_references.iter().map(|o| Owner::read(o, interners)).collect(),
            finalizers: meta.finalizers.iter().map(|f| interners.texts.text(f)).collect(),
            deleting: meta.deletion_timestamp.is_some(),
            digest: None,
            ready: 0,
            subsets: None,
        }
    }

    fn has_manager_label(&self) -> bool {
        let manager = self.labels.get(keys::ENDPOINTS_MANAGED_BY);
        manager.is_some_and(|manager| &**manager == keys::ENDPOINTS_MANAGER)
    }

    /// Whether the Endpoints controller wrote the object, and it is not being deleted.
    #[must_use]
    pub fn is_managed(&self) -> bool {
        self.has_manager_label() && !self.deleting
    }

    /// Whether the object is the lock of a leader election.
    #[must_use]
    pub fn is_lock(&self) -> bool {
        self.annotations.get(keys::LEADER).is_some()
    }
}

impl Index {
    /// Returns the cached `Endpoints` object of this name.
    #[must_use]
    pub fn endpoints(&self, namespace: &str, name: &str) -> Option<&EndpointsObject> {
        self.namespaces.get(namespace)?.endpoints.get(name)
    }

    /// Replaces the cached object of this name, whatever its resource version.
    pub(crate) fn apply_endpoints(&mut self, wire: EndpointsWire) {
        let (namespace, name) = self.names(&wire.metadata.namespace, &wire.metadata.name);
        let mut object = EndpointsObject::read(wire, &mut self.shared);
        // The addresses of the Endpoints controller's own objects are dropped, because the digest is enough to compare them with the pods.
        if object.has_manager_label() {
            object.subsets = None;
        }
        self.put_endpoints(&namespace, &name, object);
    }

    /// Caches an object as it is, with its addresses if it has any.
    pub fn put_endpoints(&mut self, namespace: &Text, name: &Text, object: EndpointsObject) {
        self.listings.endpoints.see(|| (Arc::clone(namespace), Arc::clone(name)));
        self.open_namespace(namespace).1.endpoints.insert(Arc::clone(name), object);
    }

    /// Removes a deleted object, and returns it if it was cached.
    pub fn delete_endpoints(&mut self, namespace: &str, name: &str) -> Option<EndpointsObject> {
        self.open_namespace(namespace).1.endpoints.remove(name)
    }
}
