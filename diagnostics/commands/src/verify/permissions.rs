//! Checks that the user has the permissions that `verify` needs, before the command creates anything.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use serde_json::json;

use super::api::Api;
use super::outcome::{Outcome, Stop, comma_separated};

/// Verbs, and a resource in the form `resource[.group][/subresource]`.
pub(super) type Permission = (&'static [&'static str], &'static str);

/// The permissions that every run needs, to inspect the cluster and to clean up.
const COMMON: &[Permission] = &[
    (&["create", "get", "list", "patch", "delete"], "namespaces"),
    (&["create", "get", "list", "patch", "delete"], "services"),
    (&["list"], "servicecidrs.networking.k8s.io"),
    (&["list"], "servicepools.service-control-plane.io"),
    (&["list"], "nodeportranges.service-control-plane.io"),
    (&["list"], "deployments.apps"),
    (&["list"], "daemonsets.apps"),
    (&["list"], "mutatingwebhookconfigurations.admissionregistration.k8s.io"),
    (&["get"], "clusterrolebindings.rbac.authorization.k8s.io"),
];

/// Aborts the run with a list of all missing permissions, if there are any. The scratch namespace is new, so only cluster-wide permissions
/// apply to it.
pub(super) async fn check(
    api: &Api,
    step_permissions: impl Iterator<Item = &'static Permission>,
) -> Outcome<()> {
    let needed: BTreeSet<(&str, &str)> = step_permissions
        .chain(COMMON)
        .flat_map(|(verbs, resource)| verbs.iter().map(move |verb| (*resource, *verb)))
        .collect();
    let allowed = try_join_all(needed.iter().map(|(resource, verb)| is_allowed(api, verb, resource))).await?;
    let denied = needed.iter().zip(allowed).filter(|(_, allowed)| !allowed);
    let missing: Vec<String> = denied.map(|((resource, verb), _)| format!("{verb} {resource}")).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(Stop::Abort(format!(
        "verify lacks the cluster-wide permission to {}; ask an administrator for it, or use another --context",
        comma_separated(missing)
    )))
}

pub(super) async fn is_allowed(api: &Api, verb: &str, resource: &str) -> Outcome<bool> {
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
    let attributes = json!({"verb": verb, "group": group, "resource": resource, "subresource": subresource});
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": attributes},
    });
    let review = api.create("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await?;
    Ok(review["status"]["allowed"] == true)
}
