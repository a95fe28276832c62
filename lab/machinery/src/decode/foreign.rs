//! Detects request bodies whose `apiVersion` or `kind` does not match the requested resource.

use crate::schema::{self, KindSchema};

/// The group, version and kind of a body. If the body omits one of them, it is taken from the requested resource.
#[derive(Debug)]
pub(super) struct DeclaredKind {
    group: String,
    /// The version within the group.
    pub(super) version: String,
    /// The name of the kind, such as `Service`.
    pub(super) kind: String,
}

impl DeclaredKind {
    /// Returns the schema of the kind that the body declares.
    pub(super) fn schema(&self) -> Option<&'static KindSchema> {
        schema::find(&self.group, &self.version, &self.kind)
    }
}

/// The way in which a body does not match the resource.
#[derive(Debug)]
pub(super) enum KindMismatch {
    /// The body has a different kind. The string is the error message.
    Kind(String),
    /// The body has the right kind in a different version. The string is the error message.
    Version(String),
}

/// Kinds that upstream Kubernetes has registered, as (group, version, space-separated kinds). A body of such a kind gets a conversion
/// error, not an unknown-kind error, even if this crate has no schema for the kind.
const OTHER_UPSTREAM_KINDS: &[(&str, &str, &str)] = &[
    (
        "",
        "v1",
        "PersistentVolume PersistentVolumeClaim ReplicationController ResourceQuota LimitRange PodTemplate List",
    ),
    ("apps", "v1", "DaemonSet StatefulSet ControllerRevision"),
    ("batch", "v1", "Job CronJob"),
    ("networking.k8s.io", "v1", "Ingress IngressClass NetworkPolicy"),
    ("rbac.authorization.k8s.io", "v1", "Role RoleBinding ClusterRole ClusterRoleBinding"),
    ("autoscaling", "v1", "HorizontalPodAutoscaler"),
    ("autoscaling", "v2", "HorizontalPodAutoscaler"),
    ("policy", "v1", "PodDisruptionBudget"),
    ("storage.k8s.io", "v1", "StorageClass CSIDriver CSINode VolumeAttachment"),
];

/// Other versions of the served kinds, as (group, version, kind). A body in such a version gets a version-mismatch error, not an
/// unknown-kind error.
const OLDER_VERSIONS: &[(&str, &str, &str)] = &[
    ("discovery.k8s.io", "v1beta1", "EndpointSlice"),
    ("networking.k8s.io", "v1beta1", "ServiceCIDR"),
    ("networking.k8s.io", "v1beta1", "IPAddress"),
    ("coordination.k8s.io", "v1beta1", "Lease"),
    ("events.k8s.io", "v1beta1", "Event"),
    ("apps", "v1beta1", "Deployment"),
    ("apps", "v1beta2", "Deployment"),
    ("apps", "v1beta2", "ReplicaSet"),
    ("events.k8s.io", "v1", "Event"),
    ("", "v1", "Event"),
];

/// Older versions that are accepted because they have the same fields as the served version.
const COMPATIBLE_VERSIONS: &[(&str, &str, &str)] = &[("policy", "v1beta1", "Eviction")];

/// Fills in a missing `apiVersion` or `kind` from the expected schema.
pub(super) fn declared_kind(expected: &KindSchema, api_version: &str, kind: &str) -> DeclaredKind {
    let (group, version) = match api_version.split_once('/') {
        Some((group, version)) => (group, version),
        None if api_version.is_empty() => (expected.group, expected.version),
        None => ("", api_version),
    };
    let kind = if kind.is_empty() { expected.kind } else { kind };
    DeclaredKind { group: group.to_owned(), version: version.to_owned(), kind: kind.to_owned() }
}

/// Checks that the body has the expected kind and version.
pub(super) fn check(expected: &'static KindSchema, declared: &DeclaredKind) -> Result<(), KindMismatch> {
    let DeclaredKind { group, version, kind } = declared;
    let is_compatible_version =
        || COMPATIBLE_VERSIONS.contains(&(group.as_str(), version.as_str(), kind.as_str()));
    if kind == expected.kind
        && group == expected.group
        && (version == expected.version || is_compatible_version())
    {
        return Ok(());
    }
    let api_version = if group.is_empty() { version.clone() } else { format!("{group}/{version}") };
    let is_listed = |list: &[(&str, &str, &str)], kind: &str| {
        list.iter().any(|(g, v, kinds)| g == group && v == version && kinds.split(' ').any(|k| k == kind))
    };
    // A list kind counts as registered if the kind of its items is registered.
    let item = kind.trim_suffix("List");
    let is_registered = schema::find(group, version, item).is_some()
        || is_listed(OTHER_UPSTREAM_KINDS, item)
        || is_listed(OLDER_VERSIONS, item);
    if !is_registered {
        return Err(KindMismatch::Kind(format!(
            "no kind {kind:?} is registered for version {api_version:?} in scheme \"pkg/api/legacyscheme/scheme.go:30\""
        )));
    }
    if kind == expected.kind && is_listed(OLDER_VERSIONS, kind) {
        return Err(KindMismatch::Version(format!(
            "the API version in the data ({api_version}) does not match the expected API version ({})",
            expected.api_version
        )));
    }
    Err(KindMismatch::Kind(format!(
        "converting ({version}.{kind}) to ({}.{}): unknown conversion",
        internal_package(expected),
        expected.kind
    )))
}

/// Returns whether objects of `kind` can be written in `api_version`. Upstream drops the field managers of any other version.
pub(crate) fn is_version_of(kind: &KindSchema, api_version: &str) -> bool {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let older = |(g, v, name): &(&str, &str, &str)| *g == group && *v == version && *name == kind.kind;
    let older_versions_removed = kind.group == "discovery.k8s.io";
    api_version == kind.api_version
        || (kind.is_untyped() && group == kind.group)
        || (!older_versions_removed && OLDER_VERSIONS.iter().any(older))
}

/// Returns the Go package of the kind's internal (unversioned) type in upstream, for use in error messages.
fn internal_package(kind: &KindSchema) -> &'static str {
    match kind.group {
        "apps" => "apps",
        "authentication.k8s.io" => "authentication",
        "authorization.k8s.io" => "authorization",
        "autoscaling" => "autoscaling",
        "coordination.k8s.io" => "coordination",
        "discovery.k8s.io" => "discovery",
        "networking.k8s.io" => "networking",
        "policy" => "policy",
        _ => "core",
    }
}
