//! The target of a request: a collection, an object or a subresource.

use crate::store::ResourceId;

use super::resource_info::SubresourceInfo;
use super::strategy::Subresource;

/// A resource, and optionally one of its objects.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// The ID of the kind in the registry.
    pub(crate) id: ResourceId,
    /// The namespace. It is empty for cluster-scoped kinds and for requests across all namespaces.
    pub(crate) namespace: String,
    /// The object's name; empty for a collection.
    pub(crate) name: String,
    /// The subresource, if one is addressed.
    pub(crate) sub: Option<&'static SubresourceInfo>,
}

impl Target {
    /// Returns the target for a whole object.
    pub(crate) fn object(id: ResourceId, namespace: &str, name: &str) -> Self {
        Self { id, namespace: namespace.to_owned(), name: name.to_owned(), sub: None }
    }

    /// The part that is addressed.
    pub(crate) fn part(&self) -> Subresource {
        self.sub.map_or(Subresource::None, |sub| sub.part)
    }

    /// The subresource's name, as recorded in managed fields.
    pub(crate) fn sub_name(&self) -> Option<&'static str> {
        self.sub.map(|sub| sub.name)
    }

    /// The namespace to list, or `None` to list all namespaces.
    pub(crate) fn namespace_filter(&self) -> Option<&str> {
        (!self.namespace.is_empty()).then_some(self.namespace.as_str())
    }
}
