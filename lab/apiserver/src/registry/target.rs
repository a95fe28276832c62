//! The target of a request: a collection, an object or a subresource.

use crate::store::ResourceId;

use super::resource_info::Sub;
use super::strategy::Subresource;

/// A resource, and optionally one of its objects.
#[derive(Clone, Debug)]
pub struct Target {
    /// The ID of the kind in the registry.
    pub id: ResourceId,
    /// The namespace. It is empty for cluster-scoped kinds and for requests across all namespaces.
    pub namespace: String,
    /// The object's name; empty for a collection.
    pub name: String,
    /// The subresource, if one is addressed.
    pub sub: Option<&'static Sub>,
}

impl Target {
    /// Returns the target for a whole object.
    pub fn object(id: ResourceId, namespace: &str, name: &str) -> Self {
        Self { id, namespace: namespace.to_owned(), name: name.to_owned(), sub: None }
    }

    /// The part that is addressed.
    pub fn part(&self) -> Subresource {
        self.sub.map_or(Subresource::None, |sub| sub.part)
    }

    /// The subresource's name, as recorded in managed fields.
    pub fn sub_name(&self) -> Option<&'static str> {
        self.sub.map(|sub| sub.name)
    }

    /// The namespace to list, or `None` to list all namespaces.
    pub fn namespace_filter(&self) -> Option<&str> {
        (!self.namespace.is_empty()).then_some(self.namespace.as_str())
    }
}
