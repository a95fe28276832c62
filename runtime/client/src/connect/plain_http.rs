//! Keeps credentials from crossing a network without TLS.
//!
//! kubectl sends no credentials to any `http://` server. We make an exception for loopback addresses.

use http::Uri;
use kube::{Config, config::AuthInfo};

use super::proxy::is_loopback;

/// A TokenReview was withheld because the connection has no TLS. A TokenReview contains a secret: the token of a client that called this
/// process's secure port.
#[derive(Debug, thiserror::Error)]
#[error("tokens are not sent for review over plain HTTP to another host; use an https:// API server")]
pub(super) struct TokenReviewWithheld;

fn is_plain_http(config: &Config) -> bool {
    config.cluster_url.scheme_str() != Some("https")
}

/// Whether the connection to the server or to its proxy uses TLS.
pub(super) fn uses_tls(config: &Config) -> bool {
    !is_plain_http(config) || config.proxy_url.as_ref().is_some_and(|url| url.scheme_str() == Some("https"))
}

/// Whether requests reach another host, which may be a proxy, without TLS.
pub(super) fn is_remote_without_tls(config: &Config) -> bool {
    let is_remote = |url: &Uri| !is_loopback(url);
    is_plain_http(config)
        && (is_remote(&config.cluster_url) || config.proxy_url.as_ref().is_some_and(is_remote))
}

/// Whether the user has credentials that are sent in a header. A client certificate is only ever used by TLS.
fn has_credentials(user: &AuthInfo) -> bool {
    user.token.is_some()
        || user.token_file.is_some()
        || user.password.is_some()
        || user.exec.is_some()
        || user.auth_provider.is_some()
}

/// If the server uses plain HTTP and there are credentials, logs a warning that says whether they are sent or withheld.
pub(super) fn warn_about_credentials(config: &Config) {
    if !is_plain_http(config) || !has_credentials(&config.auth_info) {
        return;
    }
    let host = config.cluster_url.host();
    if is_remote_without_tls(config) {
        tracing::warn!(
            host,
            "not sending credentials over plain HTTP to another host; use an https:// server"
        );
    } else {
        tracing::warn!(
            host,
            "sending credentials over plain HTTP to a loopback address; use an https:// server, or a context without a user"
        );
    }
}

/// Removes the credentials if they would reach another host without TLS. The impersonation settings are kept: without them, requests
/// through `kubectl proxy` would have all the permissions of that proxy's user.
pub(super) fn withhold_credentials(config: &mut Config) {
    if is_remote_without_tls(config) {
        let user = std::mem::take(&mut config.auth_info);
        config.auth_info = AuthInfo {
            impersonate: user.impersonate,
            impersonate_uid: user.impersonate_uid,
            impersonate_groups: user.impersonate_groups,
            impersonate_user_extra: user.impersonate_user_extra,
            ..AuthInfo::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    #[case("https://192.0.2.1", Some("http://proxy.invalid"), false)]
    #[case("http://127.0.0.2:8001", None, false)]
    #[case("http://LocalHost:8001", None, false)]
    #[case("http://[::1]:8001", None, false)]
    #[case("http://[::ffff:127.0.0.1]", None, false)]
    #[case("http://127.0.0.1", Some("socks5://localhost:1080"), false)]
    #[case("http://127.0.0.1", Some("http://proxy.invalid"), true)]
    #[case("HTTP://192.0.2.1:443", None, true)]
    #[case("http://[2001:db8::1]", None, true)]
    #[case("http://localhost.invalid", None, true)]
    #[case("http://127.0.0.1@api.invalid", None, true)]
    fn only_tls_or_loopback_protects_a_request(
        #[case] server: &str,
        #[case] proxy: Option<&str>,
        #[case] expected: bool,
    ) {
        let mut config = Config::new(server.parse().unwrap());
        config.proxy_url = proxy.map(|url| url.parse().unwrap());
        assert_eq!(is_remote_without_tls(&config), expected);
    }
}
