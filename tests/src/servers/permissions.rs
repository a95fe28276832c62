//! Determines the permission that a request needs, and whether a set of RBAC rules allows the request.
//! The behaviour follows the API reference of `rbac.authorization.k8s.io/v1`.
//!
//! This module parses rules and requests. It ignores role bindings.

use std::collections::BTreeSet;

use http::{Method, Uri};
use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule, Role};
use serde_json::Value;

/// The authorization attributes of a request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestAttributes {
    /// `get`, `list`, `watch`, `create`, `update`, `patch`, `delete` or `deletecollection`.
    pub verb: &'static str,
    /// The API group, empty for the core group.
    pub group: String,
    /// The resource and its subresource in the notation of RBAC rules, such as `servicecidrs/status`.
    pub resource: String,
    /// The namespace, or `None` for a cluster-scoped resource or a request across all namespaces.
    pub namespace: Option<String>,
    /// The name of the object.
    pub name: Option<String>,
}

impl RequestAttributes {
    /// Returns the attributes of a request, or `None` for a non-resource URL such as `/version`.
    pub fn of(method: &Method, uri: &Uri) -> Option<Self> {
        let mut parts = uri.path().split('/').filter(|part| !part.is_empty());
        let group = match parts.next()? {
            "api" => String::new(),
            "apis" => parts.next()?.to_owned(),
            _ => return None,
        };
        let mut rest: Vec<&str> = parts.skip(1).collect();
        let mut namespace = None;
        // The path of a Namespace is `namespaces/NAME`. The path of a namespaced resource has more segments.
        if rest.first() == Some(&"namespaces") && rest.len() > 2 && !matches!(rest[2], "status" | "finalize")
        {
            namespace = rest.drain(..2).next_back().map(ToOwned::to_owned);
        }
        let name = rest.get(1).map(ToString::to_string);
        let resource = (*rest.first()?).to_owned();
        let resource = rest.get(2).map_or(resource.clone(), |sub| format!("{resource}/{sub}"));
        let is_watch =
            uri.query().is_some_and(|query| query.split('&').any(|p| matches!(p, "watch=true" | "watch=1")));
        let verb = match (method, &name) {
            (&Method::GET, Some(_)) => "get",
            (&Method::GET, None) if is_watch => "watch",
            (&Method::GET, None) => "list",
            (&Method::POST, _) => "create",
            (&Method::PUT, _) => "update",
            (&Method::PATCH, _) => "patch",
            (&Method::DELETE, Some(_)) => "delete",
            (&Method::DELETE, None) => "deletecollection",
            _ => return None,
        };
        // For a list or a watch, RBAC takes the object name from the field selector.
        let mut parameters = uri.query().unwrap_or_default().split('&');
        let selected_name =
            parameters.find_map(|parameter| parameter.strip_prefix("fieldSelector=metadata.name%3D"));
        let name = name.or(selected_name.map(str::to_owned));
        Some(Self { verb, group, resource, namespace, name })
    }
}

/// The rules of a manifest's ClusterRoles and Roles. The rules of a Role apply only in the Role's namespace.
#[derive(Debug, Default)]
pub struct Rules {
    everywhere: Vec<PolicyRule>,
    in_namespace: Vec<(String, PolicyRule)>,
}

impl Rules {
    /// Reads the roles among a manifest's objects, and ignores other kinds.
    pub fn read(objects: Vec<Value>) -> Result<Self, serde_json::Error> {
        let mut rules = Self::default();
        for object in objects {
            match object["kind"].as_str() {
                Some("ClusterRole") => {
                    let role: ClusterRole = serde_json::from_value(object)?;
                    rules.everywhere.extend(role.rules.unwrap_or_default());
                }
                Some("Role") => {
                    let role: Role = serde_json::from_value(object)?;
                    let namespace = role.metadata.namespace.unwrap_or_default();
                    rules.in_namespace.extend(
                        role.rules.unwrap_or_default().into_iter().map(|rule| (namespace.clone(), rule)),
                    );
                }
                _ => {}
            }
        }
        Ok(rules)
    }

    /// Whether any rule allows the request.
    pub fn allow(&self, attributes: &RequestAttributes) -> bool {
        let in_request_namespace =
            |(namespace, _): &&(String, PolicyRule)| attributes.namespace.as_ref() == Some(namespace);
        let namespace_rules = self.in_namespace.iter().filter(in_request_namespace).map(|(_, rule)| rule);
        self.everywhere.iter().chain(namespace_rules).any(|rule| allows(rule, attributes))
    }

    /// Returns every allowed combination of verb and resource, as `verb group/resource`.
    pub fn all(&self) -> BTreeSet<String> {
        let rules = self.everywhere.iter().chain(self.in_namespace.iter().map(|(_, rule)| rule));
        let mut all = BTreeSet::new();
        for rule in rules {
            for group in rule.api_groups.iter().flatten() {
                for resource in rule.resources.iter().flatten() {
                    all.extend(rule.verbs.iter().map(|verb| format_permission(verb, group, resource)));
                }
            }
        }
        all
    }
}

/// Formats a verb and a resource as [`Rules::all`] does.
pub fn format_permission(verb: &str, group: &str, resource: &str) -> String {
    format!("{verb} {group}/{resource}")
}

/// Whether a rule allows a request. Wildcards are not supported, because a least-privilege role has no wildcards.
fn allows(rule: &PolicyRule, attributes: &RequestAttributes) -> bool {
    let contains = |list: &Option<Vec<String>>, text: &str| list.iter().flatten().any(|item| item == text);
    let allowed_names = rule.resource_names.as_ref().filter(|names| !names.is_empty());
    contains(&rule.api_groups, &attributes.group)
        && contains(&rule.resources, &attributes.resource)
        && rule.verbs.iter().any(|verb| verb == attributes.verb)
        && allowed_names.is_none_or(|names| attributes.name.as_ref().is_some_and(|name| names.contains(name)))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    fn parse_request(method: &str, uri: &str) -> Option<RequestAttributes> {
        RequestAttributes::of(&method.parse().unwrap(), &uri.parse().unwrap())
    }

    #[rstest]
    #[case("GET", "/api/v1/pods?limit=1", "list /pods")]
    #[case("GET", "/api/v1/pods?limit=1&watch=true", "watch /pods")]
    #[case("GET", "/api/v1/namespaces/n/endpoints/e", "get /endpoints")]
    #[case("POST", "/api/v1/namespaces/n/events", "create /events")]
    #[case(
        "PUT",
        "/apis/discovery.k8s.io/v1/namespaces/n/endpointslices/s",
        "update discovery.k8s.io/endpointslices"
    )]
    #[case(
        "PATCH",
        "/apis/networking.k8s.io/v1/servicecidrs/c/status",
        "patch networking.k8s.io/servicecidrs/status"
    )]
    #[case("PUT", "/api/v1/namespaces/n/services/s/status", "update /services/status")]
    #[case("PUT", "/api/v1/nodes/n1/status", "update /nodes/status")]
    #[case("DELETE", "/api/v1/namespaces/n", "delete /namespaces")]
    #[case("PUT", "/api/v1/namespaces/n/finalize", "update /namespaces/finalize")]
    #[case("DELETE", "/api/v1/namespaces/n/pods", "deletecollection /pods")]
    fn a_request_maps_to_its_verb_and_resource(
        #[case] method: &str,
        #[case] uri: &str,
        #[case] expected: &str,
    ) {
        let attributes = parse_request(method, uri).unwrap();
        assert_eq!(format_permission(attributes.verb, &attributes.group, &attributes.resource), expected);
    }

    #[test]
    fn a_role_applies_only_to_its_namespace_and_resource_names() {
        let rule = |resource: &str, names: &[&str]| json!([{"apiGroups": [""], "resources": [resource], "verbs": ["get"], "resourceNames": names}]);
        let rules = Rules::read(vec![
            json!({"kind": "ClusterRole", "metadata": {}, "rules": rule("pods", &[])}),
            json!({"kind": "Role", "metadata": {"namespace": "n"}, "rules": rule("secrets", &["one"])}),
            json!({"kind": "ServiceAccount"}),
        ])
        .unwrap();
        let allow = |uri: &str| rules.allow(&parse_request("GET", uri).unwrap());
        assert!(allow("/api/v1/namespaces/any/pods/p") && allow("/api/v1/namespaces/n/secrets/one"));
        assert!(!allow("/api/v1/namespaces/n/secrets/two") && !allow("/api/v1/namespaces/m/secrets/one"));
        assert!(!allow("/api/v1/pods") && parse_request("GET", "/version").is_none());
        assert_eq!(rules.all(), BTreeSet::from(["get /pods".to_owned(), "get /secrets".to_owned()]));
    }
}
