//! Authorizes requests.
//!
//! These functions are pure. The lab does not evaluate role bindings: `system:masters` may do everything, and all other users
//! have the permissions of Kubernetes' default roles `system:public-info-viewer`, `system:discovery` and `system:basic-user`.

use http::Method;
use serde_json::{Value, json};
use service_api::status;

use crate::registry::error::ApiError;

use super::caller::{AUTHENTICATED, Caller, MASTERS, UNAUTHENTICATED};
use super::path;

/// Paths that everyone may read (`system:public-info-viewer`).
pub(crate) const PUBLIC: &[&str] = &["/healthz", "/livez", "/readyz", "/version", "/version/"];
/// Paths that every authenticated user may read (`system:discovery`).
pub(crate) const DISCOVERY: &[&str] = &["/api", "/api/*", "/apis", "/apis/*", "/openapi", "/openapi/*"];
/// The groups and resources of the reviews that users may create about themselves (`system:basic-user`).
pub(crate) const SELF_REVIEWS: &[(&str, &[&str])] = &[
    ("authorization.k8s.io", &["selfsubjectaccessreviews", "selfsubjectrulesreviews"]),
    ("authentication.k8s.io", &["selfsubjectreviews"]),
];

/// The attributes of a request to authorize.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// A resource request.
    Resource {
        /// `get`, `list`, `create`, ...
        verb: String,
        /// API group; empty for the core group.
        group: String,
        /// The resource's path segment.
        resource: String,
        /// The subresource, if any.
        subresource: String,
        /// Empty for cluster-scoped resources and for all namespaces.
        namespace: String,
        /// Empty for a collection.
        name: String,
    },
    /// A non-resource request.
    Path {
        /// The method in lower case.
        verb: String,
        /// The path.
        path: String,
    },
}

impl Action {
    /// Returns the action of impersonating a user.
    pub(crate) fn impersonate(username: &str) -> Self {
        Self::Resource {
            verb: "impersonate".to_owned(),
            group: String::new(),
            resource: "users".to_owned(),
            subresource: String::new(),
            namespace: String::new(),
            name: username.to_owned(),
        }
    }

    /// Returns the action of a request. `watch` is true if its query requests a watch.
    pub(crate) fn of(method: &Method, uri_path: &str, watch: bool) -> Self {
        let Some(parsed) = path::parse(uri_path).filter(|parsed| !parsed.resource.is_empty()) else {
            return Self::Path { verb: method.as_str().to_ascii_lowercase(), path: uri_path.to_owned() };
        };
        let collection = parsed.name.is_empty();
        let verb = match *method {
            Method::GET | Method::HEAD if watch && parsed.subresource.is_empty() => "watch",
            Method::GET | Method::HEAD if collection => "list",
            Method::GET | Method::HEAD => "get",
            Method::POST => "create",
            Method::PUT => "update",
            Method::PATCH => "patch",
            Method::DELETE if collection => "deletecollection",
            Method::DELETE => "delete",
            _ => "",
        };
        // A Namespace object is authorized as if it were in its own namespace.
        let is_namespace_object =
            parsed.group.is_empty() && parsed.resource == "namespaces" && parsed.namespace.is_empty();
        let namespace = if is_namespace_object { parsed.name.clone() } else { parsed.namespace };
        Self::Resource {
            verb: verb.to_owned(),
            group: parsed.group,
            resource: parsed.resource,
            subresource: parsed.subresource,
            namespace,
            name: parsed.name,
        }
    }
}

/// The reason why a request is allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Grant {
    /// The caller may do everything.
    Master,
    /// A role, and the group that is bound to it.
    Role(&'static str, &'static str),
}

impl Grant {
    /// Returns the reason in upstream's wording, which is empty for `system:masters`.
    pub(crate) fn reason(&self) -> String {
        match self {
            Self::Master => String::new(),
            Self::Role(role, group) => {
                format!(
                    "RBAC: allowed by ClusterRoleBinding {role:?} of ClusterRole {role:?} to Group {group:?}"
                )
            }
        }
    }
}

/// Returns the reason why the caller may perform the action, or `None` if it is denied.
pub(crate) fn decide(caller: &Caller, action: &Action) -> Option<Grant> {
    if caller.is_in(MASTERS) {
        return Some(Grant::Master);
    }
    let is_authenticated = caller.is_in(AUTHENTICATED);
    match action {
        Action::Path { verb, path } => {
            let is_get_of =
                |list: &[&str]| verb == "get" && list.iter().any(|pattern| matches_pattern(pattern, path));
            match (is_authenticated, caller.is_in(UNAUTHENTICATED)) {
                (true, _) if is_get_of(DISCOVERY) || is_get_of(PUBLIC) => {
                    Some(Grant::Role("system:discovery", AUTHENTICATED))
                }
                (false, true) if is_get_of(PUBLIC) => {
                    Some(Grant::Role("system:public-info-viewer", UNAUTHENTICATED))
                }
                _ => None,
            }
        }
        Action::Resource { verb, group, resource, subresource, .. } => {
            let is_requested = |(review_group, resources): &(&str, &[&str])| {
                review_group == group && resources.contains(&resource.as_str())
            };
            let granted = is_authenticated
                && verb == "create"
                && subresource.is_empty()
                && SELF_REVIEWS.iter().any(is_requested);
            granted.then_some(Grant::Role("system:basic-user", AUTHENTICATED))
        }
    }
}

/// Returns the caller's permissions as the `status` of a `SelfSubjectRulesReview`.
pub(crate) fn rules(caller: &Caller) -> Value {
    let (mut resources, mut paths) = (Vec::new(), Vec::new());
    let read = |urls: Vec<&str>| json!({ "verbs": ["get"], "nonResourceURLs": urls });
    if caller.is_in(MASTERS) {
        resources.push(json!({ "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"] }));
        paths.push(json!({ "verbs": ["*"], "nonResourceURLs": ["*"] }));
    }
    if caller.is_in(AUTHENTICATED) {
        resources.extend(SELF_REVIEWS.iter().map(
            |(group, resources)| json!({ "verbs": ["create"], "apiGroups": [group], "resources": resources }),
        ));
        paths.push(read([DISCOVERY, PUBLIC].concat()));
    } else if caller.is_in(UNAUTHENTICATED) {
        paths.push(read(PUBLIC.to_vec()));
    }
    json!({ "resourceRules": resources, "nonResourceRules": paths, "incomplete": false })
}

/// Checks that the caller may perform the action.
///
/// # Errors
/// 403 with upstream's message.
pub(crate) fn authorize(caller: &Caller, action: &Action) -> Result<(), ApiError> {
    if decide(caller, action).is_some() {
        return Ok(());
    }
    let user = &caller.username;
    Err(match action {
        Action::Path { verb, path } => {
            status::forbidden("", "", "", &sanitize(&format!("User {user:?} cannot {verb} path {path:?}")))
                .into()
        }
        Action::Resource { verb, group, resource, subresource, namespace, name } => {
            let full_resource =
                if subresource.is_empty() { resource.clone() } else { format!("{resource}/{subresource}") };
            let scope = if namespace.is_empty() {
                "at the cluster scope".to_owned()
            } else {
                format!("in the namespace {namespace:?}")
            };
            let detail = format!(
                "User {user:?} cannot {verb} resource {full_resource:?} in API group {group:?} {scope}"
            );
            status::forbidden(group, resource, name, &sanitize(&detail)).into()
        }
    })
}

/// Escapes client-supplied text so that a browser cannot interpret it as HTML.
fn sanitize(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Whether a path matches a pattern, which may end with `*`.
fn matches_pattern(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => path.starts_with(prefix),
        None => pattern == path,
    }
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn get(path: &str, watch: bool) -> Action {
        Action::of(&Method::GET, path, watch)
    }

    #[rstest]
    #[case::master("x", &[MASTERS], get("/api/v1/services", false), true)]
    #[case::list("bob", &[AUTHENTICATED], get("/api/v1/services", false), false)]
    #[case::metrics("bob", &[AUTHENTICATED], get("/metrics", false), false)]
    #[case::discovery("bob", &[AUTHENTICATED], get("/apis/apps/v1", false), true)]
    #[case::documents("bob", &[AUTHENTICATED], get("/openapi/v3", false), true)]
    #[case::review_of_self("bob", &[AUTHENTICATED],
        Action::of(&Method::POST, "/apis/authentication.k8s.io/v1/selfsubjectreviews", false), true)]
    #[case::review_of_another_user("bob", &[AUTHENTICATED],
        Action::of(&Method::POST, "/apis/authorization.k8s.io/v1/subjectaccessreviews", false), false)]
    #[case::anonymous_health_check("system:anonymous", &[UNAUTHENTICATED], get("/readyz", false), true)]
    #[case::anonymous_discovery("system:anonymous", &[UNAUTHENTICATED], get("/api", false), false)]
    #[case::no_group("bob", &[], get("/version", false), false)]
    fn decide_allows_only_masters_and_the_default_roles(
        #[case] name: &str,
        #[case] groups: &[&str],
        #[case] action: Action,
        #[case] allowed: bool,
    ) {
        assert_eq!(decide(&Caller::new(name, groups), &action).is_some(), allowed);
    }

    #[rstest]
    #[case(
        get("/api/v1/namespaces/a/services", false),
        "services is forbidden: User \"bob\" cannot list resource \"services\" in API group \"\" in the namespace \"a\""
    )]
    #[case(
        get("/api/v1/namespaces/a/services", true),
        "services is forbidden: User \"bob\" cannot watch resource \"services\" in API group \"\" in the namespace \"a\""
    )]
    #[case(Action::of(&Method::PATCH, "/apis/apps/v1/namespaces/a/deployments/web/scale", false),
        "deployments.apps \"web\" is forbidden: User \"bob\" cannot patch resource \"deployments/scale\" in API group \
         \"apps\" in the namespace \"a\"")]
    #[case(Action::of(&Method::DELETE, "/api/v1/nodes", false),
        "nodes is forbidden: User \"bob\" cannot deletecollection resource \"nodes\" in API group \"\" at the cluster scope")]
    #[case(
        get("/api/v1/namespaces/<a>", false),
        "namespaces \"<a>\" is forbidden: User \"bob\" cannot get resource \"namespaces\" in API group \"\" in the \
         namespace \"&lt;a&gt;\""
    )]
    #[case(get("/metrics", false), "forbidden: User \"bob\" cannot get path \"/metrics\"")]
    fn denials_have_upstream_messages(#[case] action: Action, #[case] message: &str) {
        let denied = authorize(&Caller::new("bob", &[AUTHENTICATED]), &action).unwrap_err();
        assert_eq!((denied.code(), denied.to_string().as_str()), (403, message));
    }
}
