//! Resolves a request path to a resource.
//!
//! These functions are pure. They depend on the layout of API paths and on the registry, but not on verbs or handlers.

use std::borrow::Cow;

use crate::registry::{Registry, Target};

use super::params::decode;

/// Splits a path into decoded segments; a trailing slash is dropped.
fn segments(path: &str) -> Vec<Cow<'_, str>> {
    path.trim_matches('/').split('/').map(|segment| decode(segment, false)).collect()
}

/// The parts of a resource path, whether or not the resource is served.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResourcePath {
    /// API group; empty for the core group.
    pub(crate) group: String,
    /// Version inside the group.
    pub(crate) version: String,
    /// Empty for cluster-scoped resources and for all namespaces.
    pub(crate) namespace: String,
    /// The resource's path segment.
    pub(crate) resource: String,
    /// Empty for a collection.
    pub(crate) name: String,
    /// The subresource, or an empty string if the path has none.
    pub(crate) subresource: String,
    /// Whether the path has the deprecated form `…/watch/…`.
    pub(crate) watch: bool,
    /// Whether the path has an extra or an empty segment.
    malformed: bool,
}

/// Parses `/api/v1/…` or `/apis/{group}/{version}/…`. Returns `None` for any other path, and for a path that ends at the version.
pub(crate) fn parse(path: &str) -> Option<ResourcePath> {
    let segments = segments(path);
    let segments: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();
    let (group, version, rest) = match segments.as_slice() {
        ["api", version, rest @ ..] => ("", *version, rest),
        ["apis", group, version, rest @ ..] if !group.is_empty() => (*group, *version, rest),
        _ => return None,
    };
    let (watch, rest) = match rest {
        ["watch", rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let (namespace, rest) = match rest {
        ["namespaces", namespace, resource, rest @ ..] if !is_namespace_subresource(group, resource) => {
            (*namespace, [&[*resource], rest].concat())
        }
        rest => ("", rest.to_vec()),
    };
    let (resource, name, subresource, malformed) = match rest.as_slice() {
        [resource] => (*resource, "", "", false),
        [resource, name] => (*resource, *name, "", name.is_empty()),
        [resource, name, sub] => (*resource, *name, *sub, name.is_empty() || sub.is_empty()),
        [resource, name, sub, ..] => (*resource, *name, *sub, true),
        [] => return None,
    };
    Some(ResourcePath {
        group: group.to_owned(),
        version: version.to_owned(),
        namespace: namespace.to_owned(),
        resource: resource.to_owned(),
        name: name.to_owned(),
        subresource: subresource.to_owned(),
        watch,
        malformed,
    })
}

/// Returns the target of a path, and whether the path has the deprecated `/watch/` form. Returns `None` if there is no such resource.
pub(crate) fn resolve(registry: &Registry, path: &str) -> Option<(Target, bool)> {
    let parsed_path = parse(path).filter(|parsed_path| !parsed_path.malformed)?;
    let id = registry.id(&parsed_path.group, &parsed_path.resource)?;
    let info = match registry.custom.storage(id) {
        Some(_) => &registry.custom.version(id, &parsed_path.version)?.info,
        None => registry.info(id),
    };
    let has_wrong_scope = match (info.namespaced(), parsed_path.namespace.is_empty()) {
        (true, true) => !parsed_path.name.is_empty(),
        (false, false) => true,
        _ => false,
    };
    if info.version != parsed_path.version || has_wrong_scope {
        return None;
    }
    let sub = match parsed_path.subresource.as_str() {
        "" => None,
        sub => Some(info.subresource(sub)?),
    };
    Some((Target { id, namespace: parsed_path.namespace, name: parsed_path.name, sub }, parsed_path.watch))
}

/// `namespaces/{name}/status` is a subresource of a namespace, not a resource inside it.
fn is_namespace_subresource(group: &str, segment: &str) -> bool {
    group.is_empty() && matches!(segment, "status" | "finalize")
}
