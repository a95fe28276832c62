//! Authentication with a single bearer token. Public paths also accept anonymous requests.
//!
//! The token is compared in constant time and never printed.

use std::fmt;

use http::{HeaderMap, header::AUTHORIZATION};

use crate::registry::error::ApiError;

/// The bearer token that grants access to the API.
#[derive(Clone)]
pub struct Token(Box<str>);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

impl Token {
    /// Creates a token with the given text.
    pub fn new(text: impl Into<Box<str>>) -> Self {
        Self(text.into())
    }

    /// Generates an unguessable token: a random UUID (122 random bits) in hexadecimal.
    pub(crate) fn random() -> Self {
        Self(uuid::Uuid::new_v4().simple().to_string().into())
    }

    /// Returns the secret text, for the kubeconfig.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Whether `text` equals the token. The comparison takes the same time for all texts of the same length.
    pub fn admits(&self, text: &str) -> bool {
        let (a, b) = (self.0.as_bytes(), text.as_bytes());
        let different = a.iter().zip(b).fold(0u8, |sum, (a, b)| sum | (a ^ b));
        std::hint::black_box(different) == 0 && a.len() == b.len()
    }
}

/// The result of authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    /// The client presented the token.
    TokenHolder,
    /// The client is anonymous.
    Anonymous,
}

/// Whether the path is readable without a token, because upstream also lets anonymous clients read it.
pub(crate) fn is_open(path: &str) -> bool {
    ["/healthz", "/livez", "/readyz"]
        .iter()
        .any(|root| path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
        || matches!(path, "/version" | "/version/")
}

/// Authenticates a request.
///
/// # Errors
/// 401 if the token is wrong, or if it is missing and the path requires a token.
pub(crate) fn authenticate(token: &Token, headers: &HeaderMap, path: &str) -> Result<Identity, ApiError> {
    let bearer = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()).and_then(|value| {
        let (scheme, rest) = value.split_once(' ')?;
        scheme.eq_ignore_ascii_case("bearer").then_some(rest.trim())
    });
    match bearer {
        Some(text) if token.admits(text) => Ok(Identity::TokenHolder),
        None if is_open(path) => Ok(Identity::Anonymous),
        _ => Err(service_api::status::unauthorized().into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case(Some("Bearer secret"), "/api", true)]
    #[case(Some("bearer  secret"), "/api", true)]
    #[case(Some("Bearer secret2"), "/api", false)]
    #[case(Some("Bearer secre"), "/api", false)]
    #[case(Some("Basic secret"), "/api", false)]
    #[case(Some("Bearer wrong"), "/livez", false)]
    #[case(None, "/livez", true)]
    #[case(None, "/readyz/ping", true)]
    #[case(None, "/readyzz", false)]
    #[case(None, "/version", true)]
    #[case(None, "/metrics", false)]
    fn authenticate_requires_the_token_except_on_public_paths(
        #[case] header: Option<&str>,
        #[case] path: &str,
        #[case] is_accepted: bool,
    ) {
        let mut headers = HeaderMap::new();
        if let Some(header) = header {
            headers.insert(AUTHORIZATION, header.parse().unwrap());
        }
        assert_eq!(authenticate(&Token::new("secret"), &headers, path).is_ok(), is_accepted);
    }

    #[test]
    fn debug_output_hides_the_token() {
        assert!(!format!("{:?}", Token::new("secret")).contains("secret"));
    }
}
