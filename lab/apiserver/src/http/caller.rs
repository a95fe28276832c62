//! The identity of a request: the token's user, the anonymous user, or a user that is impersonated with `Impersonate-*` headers.
//!
//! These functions are pure. [`super::authorize`] decides what a caller may do.

use std::collections::BTreeMap;

use http::HeaderMap;
use serde_json::{Value, json};

use crate::registry::error::ApiError;

use super::params;

/// The group whose members may do everything.
pub(crate) const MASTERS: &str = "system:masters";
/// The group of all authenticated users.
pub(crate) const AUTHENTICATED: &str = "system:authenticated";
/// The group of anonymous users.
pub(crate) const UNAUTHENTICATED: &str = "system:unauthenticated";

/// The name of the user that the token authenticates.
const ADMIN: &str = "kubernetes-admin";
const ANONYMOUS: &str = "system:anonymous";

const USER: &str = "impersonate-user";
const UID: &str = "impersonate-uid";
const GROUP: &str = "impersonate-group";
const EXTRA: &str = "impersonate-extra-";

/// A user, as seen by authorization and reviews.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    /// The user name.
    pub(crate) username: String,
    /// Unique id; may be empty.
    pub(crate) uid: String,
    /// Groups, in the order they were given.
    pub(crate) groups: Vec<String>,
    /// Extra attributes.
    pub(crate) extra: BTreeMap<String, Vec<String>>,
}

impl Caller {
    /// Creates a user with these groups, and without a UID or extra attributes.
    pub(crate) fn new(username: &str, groups: &[&str]) -> Self {
        Self {
            username: username.to_owned(),
            uid: String::new(),
            groups: groups.iter().map(|&group| group.to_owned()).collect(),
            extra: BTreeMap::new(),
        }
    }

    /// Returns the user that the token authenticates.
    pub(crate) fn admin() -> Self {
        Self::new(ADMIN, &[MASTERS, AUTHENTICATED])
    }

    /// Returns the user of requests without a token.
    pub(crate) fn anonymous() -> Self {
        Self::new(ANONYMOUS, &[UNAUTHENTICATED])
    }

    /// Whether the user is in the group.
    pub(crate) fn is_in(&self, group: &str) -> bool {
        self.groups.iter().any(|member_of| member_of == group)
    }

    /// Returns the user as a `UserInfo`, without empty fields.
    pub(crate) fn user_info(&self) -> Value {
        let mut info = json!({ "username": self.username });
        if !self.uid.is_empty() {
            info["uid"] = json!(self.uid);
        }
        if !self.groups.is_empty() {
            info["groups"] = json!(self.groups);
        }
        if !self.extra.is_empty() {
            info["extra"] = json!(self.extra);
        }
        info
    }

    /// Returns the user that a request impersonates, if any.
    ///
    /// # Errors
    /// 400 if a group, UID or extra attribute is given without a user name.
    pub(crate) fn impersonated(headers: &HeaderMap) -> Result<Option<Self>, ApiError> {
        let text = |name| headers.get(name).map_or_default(|value| lossy(value.as_bytes()));
        let mut impersonated = Self { username: text(USER), uid: text(UID), ..Self::new("", &[]) };
        let groups = headers.get_all(GROUP).iter().map(|value| lossy(value.as_bytes()));
        impersonated.groups.extend(groups);
        for (name, value) in headers {
            let Some(key) = name.as_str().strip_prefix(EXTRA) else { continue };
            let key = params::decode(key, false).into_owned();
            impersonated.extra.entry(key).or_default().push(lossy(value.as_bytes()));
        }
        if impersonated.username.is_empty() {
            let has_attributes = !(impersonated.uid.is_empty()
                && impersonated.groups.is_empty()
                && impersonated.extra.is_empty());
            return if has_attributes { Err(missing_user_error(&impersonated)) } else { Ok(None) };
        }
        impersonated.add_implied_groups();
        Ok(Some(impersonated))
    }

    /// Adds the ServiceAccount groups if the user is a ServiceAccount and no groups are given. Then ensures that the user is in
    /// `system:authenticated` or `system:unauthenticated`.
    fn add_implied_groups(&mut self) {
        if self.groups.is_empty()
            && let Some(namespace) = service_account_namespace(&self.username)
        {
            self.groups =
                vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")];
        }
        if self.username == ANONYMOUS {
            if !self.is_in(UNAUTHENTICATED) {
                self.groups.push(UNAUTHENTICATED.to_owned());
            }
        } else if !self.is_in(AUTHENTICATED) && !self.is_in(UNAUTHENTICATED) {
            self.groups.push(AUTHENTICATED.to_owned());
        }
    }
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn missing_user_error(impersonated: &Caller) -> ApiError {
    let Caller { uid, groups, extra, .. } = impersonated;
    let (groups, extra) = (groups.join(" "), extra.keys().map(String::as_str).collect::<Vec<_>>().join(" "));
    ApiError::bad_request(format!(
        "requested uid {uid:?}, groups [{groups}], extra keys [{extra}] without impersonating a user name: send the header \
         Impersonate-User as well"
    ))
}

/// The namespace of `system:serviceaccount:NAMESPACE:NAME`.
fn service_account_namespace(username: &str) -> Option<&str> {
    let (namespace, name) = username.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    (!namespace.is_empty() && !name.is_empty() && !name.contains(':')).then_some(namespace)
}

#[cfg(test)]
mod tests {
    use http::HeaderName;
    use rstest::rstest;

    use super::*;

    fn headers(list: &[(&str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in list {
            headers.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
        }
        headers
    }

    #[rstest]
    #[case::plain(&[(USER, "bob")], "bob", &[AUTHENTICATED])]
    #[case::groups(&[(USER, "bob"), (GROUP, "dev"), (GROUP, "ops")], "bob", &["dev", "ops", AUTHENTICATED])]
    #[case::already_authenticated(&[(USER, "bob"), (GROUP, AUTHENTICATED)], "bob", &[AUTHENTICATED])]
    #[case::explicitly_unauthenticated(&[(USER, "bob"), (GROUP, UNAUTHENTICATED)], "bob", &[UNAUTHENTICATED])]
    #[case::anonymous(&[(USER, ANONYMOUS)], ANONYMOUS, &[UNAUTHENTICATED])]
    #[case::account(
        &[(USER, "system:serviceaccount:shop:web")], "system:serviceaccount:shop:web",
        &["system:serviceaccounts", "system:serviceaccounts:shop", AUTHENTICATED]
    )]
    #[case::account_with_groups(
        &[(USER, "system:serviceaccount:shop:web"), (GROUP, "dev")], "system:serviceaccount:shop:web",
        &["dev", AUTHENTICATED]
    )]
    fn impersonation_adds_the_implied_groups(
        #[case] sent: &[(&str, &str)],
        #[case] name: &str,
        #[case] groups: &[&str],
    ) {
        assert_eq!(Caller::impersonated(&headers(sent)).unwrap().unwrap(), Caller::new(name, groups));
    }

    #[test]
    fn impersonation_with_uid_and_extra_attributes() {
        let sent = [
            (USER, "bob"),
            (UID, "7"),
            ("Impersonate-Extra-acme.com%2Fproject", "a"),
            ("Impersonate-Extra-Acme.com%2Fproject", "b"),
        ];
        let info = Caller::impersonated(&headers(&sent)).unwrap().unwrap().user_info();
        let expected = json!({
            "username": "bob", "uid": "7", "groups": [AUTHENTICATED], "extra": {"acme.com/project": ["a", "b"]},
        });
        assert_eq!(info, expected);
    }

    #[test]
    fn impersonation_requires_a_user_name() {
        assert_eq!(Caller::impersonated(&headers(&[("accept", "x")])).unwrap(), None);
        for name in [UID, GROUP, "impersonate-extra-x"] {
            let rejected = Caller::impersonated(&headers(&[(name, "dev")])).unwrap_err();
            assert_eq!(rejected.code(), 400, "{name}");
            assert!(rejected.to_string().contains("without impersonating a user name"), "{rejected}");
        }
    }
}
