//! An entry in the table of kinds: a resource's path, discovery data, table columns and rules.

use std::sync::Arc;

use serde_json::Value;
use service_api::errors::FieldErrors;
use service_api::status;

use super::error::ApiError;
use super::strategy::{Strategy, Subresource};
use super::table::Table;

/// Whether the objects of a kind are namespaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Below `/namespaces/{namespace}/`.
    Namespaced,
    /// At the root of the group version.
    Cluster,
}

/// The verbs of a resource, in the order in which API discovery lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    /// POST.
    Create,
    /// DELETE of one object.
    Delete,
    /// DELETE of a collection.
    DeleteCollection,
    /// GET of one object.
    Get,
    /// GET of a collection.
    List,
    /// PATCH.
    Patch,
    /// PUT.
    Update,
    /// GET of a collection or object as a stream of events.
    Watch,
}

impl Verb {
    /// All verbs.
    pub(crate) const ALL: &[Self] = &[
        Self::Create,
        Self::Delete,
        Self::DeleteCollection,
        Self::Get,
        Self::List,
        Self::Patch,
        Self::Update,
        Self::Watch,
    ];

    /// All verbs except `deletecollection`. Kubernetes does not support that verb for Namespace objects, and did not support it for
    /// Services before v1.23.
    pub(crate) const NO_DELETE_COLLECTION: &[Self] =
        &[Self::Create, Self::Delete, Self::Get, Self::List, Self::Patch, Self::Update, Self::Watch];

    /// The name in discovery.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Delete => "delete",
            Self::DeleteCollection => "deletecollection",
            Self::Get => "get",
            Self::List => "list",
            Self::Patch => "patch",
            Self::Update => "update",
            Self::Watch => "watch",
        }
    }
}

/// An alternative form in which clients read and write stored objects: a subresource with its own kind (`Scale`), or a second API
/// for the same objects (Events).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Representation {
    /// The form's group, version and kind.
    pub(crate) kind: (&'static str, &'static str, &'static str),
    /// Converts a stored object into this form.
    pub(crate) show: fn(&Value) -> Value,
    /// Converts an object in this form into the object to store. The first argument is the currently stored object, if any.
    pub(crate) take: fn(Option<&Value>, Value) -> Value,
}

/// One subresource of a kind.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SubresourceInfo {
    /// The path segment after the object's name.
    pub(crate) name: &'static str,
    /// The part of the object that it addresses.
    pub(crate) part: Subresource,
    /// The group, version and kind of the request body, if the body is not the object itself (`Scale`, `Binding`).
    pub(crate) kind: Option<(&'static str, &'static str, &'static str)>,
    /// The supported verbs.
    pub(crate) verbs: &'static [Verb],
    /// The form in which clients read and write the subresource, if that form is not the object itself.
    pub(crate) form: Option<&'static Representation>,
}

impl SubresourceInfo {
    /// `…/status` of a kind.
    pub(crate) const STATUS: Self = Self {
        name: "status",
        part: Subresource::Status,
        kind: None,
        verbs: &[Verb::Get, Verb::Patch, Verb::Update],
        form: None,
    };
}

/// A field that field selectors support for a kind, in addition to `metadata.name` and `metadata.namespace`.
#[derive(Clone, Copy)]
pub(crate) struct SelectableField {
    /// The field's name in the selector, such as `spec.nodeName`.
    pub(crate) label: &'static str,
    /// Returns the field's value in an object. A missing field has Go's zero value (`""`, `"false"` or `"0"`).
    pub(crate) value: fn(&Value) -> String,
}

/// A kind of review. The server evaluates a review and does not store it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Review {
    /// `TokenReview`, which returns the user of a token.
    Token,
    /// `SelfSubjectReview`, which returns the caller's identity.
    SelfSubject,
    /// `SelfSubjectAccessReview`, which checks a permission of the caller.
    SelfSubjectAccess,
    /// `SubjectAccessReview`, which checks a permission of any user.
    SubjectAccess,
    /// `LocalSubjectAccessReview`, which checks a permission of any user in one namespace.
    LocalSubjectAccess,
    /// `SelfSubjectRulesReview`, which lists the caller's permissions.
    SelfSubjectRules,
}

/// One kind.
pub(crate) struct ResourceInfo {
    /// API group; empty for the core group.
    pub(crate) group: &'static str,
    /// Version, such as `v1`.
    pub(crate) version: &'static str,
    /// Kind of one object, such as `Service`.
    pub(crate) kind: &'static str,
    /// Path segment, such as `services`.
    pub(crate) resource: &'static str,
    /// Singular in discovery, such as `service`.
    pub(crate) singular: &'static str,
    /// Short names for kubectl.
    pub(crate) short_names: &'static [&'static str],
    /// Categories for kubectl (`all`).
    pub(crate) categories: &'static [&'static str],
    /// Whether the kind is namespaced or cluster-scoped.
    pub(crate) scope: Scope,
    /// The supported verbs.
    pub(crate) verbs: &'static [Verb],
    /// The kind's subresources.
    pub(crate) subresources: &'static [SubresourceInfo],
    /// The fields that field selectors support.
    pub(crate) fields: &'static [SelectableField],
    /// The columns and rows that `kubectl get` shows for the kind.
    pub(crate) table: &'static Table,
    /// The kind's rules for defaulting, validation and deletion.
    pub(crate) strategy: Arc<dyn Strategy>,
    /// For a view of another resource: that resource's group and plural name, and the form in which the view serves the objects.
    /// `None` for a resource that stores its own objects.
    pub(crate) view_of: Option<(&'static str, &'static str, &'static Representation)>,
    /// If the resource is a review, which kind of review it is. `None` for a resource that stores objects.
    pub(crate) review: Option<Review>,
}

impl ResourceInfo {
    /// Returns the `apiVersion`, such as `v1` or `discovery.k8s.io/v1`.
    pub(crate) fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.to_owned()
        } else {
            format!("{}/{}", self.group, self.version)
        }
    }

    /// Returns the name that error messages use for the resource, such as `services` or `ipaddresses.networking.k8s.io`.
    pub(crate) fn qualified_resource(&self) -> String {
        qualified(self.resource, self.group)
    }

    /// Whether the resource is namespaced.
    pub(crate) fn namespaced(&self) -> bool {
        self.scope == Scope::Namespaced
    }

    /// Returns the subresource whose path segment is `name`.
    pub(crate) fn subresource(&self, name: &str) -> Option<&'static SubresourceInfo> {
        self.subresources.iter().find(|sub| sub.name == name)
    }
}

fn qualified(name: &str, group: &str) -> String {
    if group.is_empty() { name.to_owned() } else { format!("{name}.{group}") }
}

/// Errors that name a kind.
impl ApiError {
    /// 404: the object does not exist.
    pub(crate) fn not_found(info: &ResourceInfo, name: &str) -> Self {
        status::not_found(info.group, info.resource, name).into()
    }

    /// 409: an object with this name already exists.
    pub(crate) fn already_exists(info: &ResourceInfo, name: &str) -> Self {
        status::already_exists(info.group, info.resource, name).into()
    }

    /// 409: the stored object has another UID or a newer version than the request expects.
    pub(crate) fn conflict(info: &ResourceInfo, name: &str, detail: &str) -> Self {
        status::conflict(info.group, info.resource, name, detail).into()
    }

    /// 409: a precondition of a delete failed. As in upstream, this error names the kind instead of the resource.
    pub(crate) fn precondition(info: &ResourceInfo, name: &str, detail: &str) -> Self {
        status::conflict(info.group, info.kind, name, detail).into()
    }

    /// 403: a rule of the server forbids the request.
    pub(crate) fn forbidden(info: &ResourceInfo, name: &str, detail: &str) -> Self {
        status::forbidden(info.group, info.resource, name, detail).into()
    }

    /// 422: the object is invalid.
    pub(crate) fn invalid(info: &ResourceInfo, name: &str, errors: impl Into<FieldErrors>) -> Self {
        status::invalid(info.group, info.kind, name, errors).into()
    }
}
