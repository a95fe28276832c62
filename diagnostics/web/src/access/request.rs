//! Reads and checks a request's method, host, origin and credentials, without I/O.

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};

/// The header that carries the key from a single-use login link. A page of another origin cannot send it.
pub(crate) const KEY_HEADER: HeaderName = HeaderName::from_static("page-key");
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// The header that carries the ID of a session. A cookie would be sent to every port of the host.
pub(crate) const SESSION_HEADER: HeaderName = HeaderName::from_static("page-session");

/// The reason why a request is rejected regardless of its credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidRequest {
    /// The method is neither GET nor HEAD.
    #[error("the web UI is read-only: use GET")]
    Method,
    /// The host is an unknown name, which an attacker could have pointed at this server.
    #[error("unknown host: use an IP address, localhost, or a name listed in `run --page-hosts`")]
    Host,
    /// The request comes from a page of another origin.
    #[error("cross-origin requests are not allowed")]
    Origin,
}

impl InvalidRequest {
    /// Returns the status code of the response.
    pub(crate) const fn status(self) -> StatusCode {
        match self {
            Self::Method => StatusCode::METHOD_NOT_ALLOWED,
            Self::Host => StatusCode::MISDIRECTED_REQUEST,
            Self::Origin => StatusCode::FORBIDDEN,
        }
    }
}

/// Checks a request's method and host. The host check prevents DNS rebinding, in which a foreign page reaches a server on loopback through
/// a name that the attacker controls. It accepts IP addresses, which cannot be rebound, `localhost`, and `trusted_hosts`.
pub(crate) fn check_target(
    method: &Method,
    uri: &Uri,
    headers: &HeaderMap,
    trusted_hosts: &[String],
) -> Result<(), InvalidRequest> {
    if !matches!(*method, Method::GET | Method::HEAD) {
        return Err(InvalidRequest::Method);
    }
    if !host(uri, headers).is_some_and(|host| is_allowed_host(host, trusted_hosts)) {
        return Err(InvalidRequest::Host);
    }
    Ok(())
}

/// Checks that the request is not cross-origin. The web UI may be opened from any site, but another site may not read its data.
pub(crate) fn check_origin(headers: &HeaderMap) -> Result<(), InvalidRequest> {
    let site = headers.get(FETCH_SITE).map(HeaderValue::as_bytes);
    if !matches!(site, None | Some(b"same-origin" | b"none")) {
        return Err(InvalidRequest::Origin);
    }
    Ok(())
}

/// Returns the host and port of a request. HTTP/2 has them in the URI instead of the `Host` header.
pub(crate) fn host<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> Option<&'a str> {
    let authority = uri.authority().map(http::uri::Authority::as_str);
    authority.or_else(|| headers.get(header::HOST)?.to_str().ok())
}

fn is_allowed_host(host: &str, trusted_hosts: &[String]) -> bool {
    let Ok(authority) = host.parse::<http::uri::Authority>() else { return false };
    let name = authority.host();
    let address = name.strip_circumfix('[', ']').unwrap_or(name);
    let known = trusted_hosts.iter().map(String::as_str).chain(["localhost"]);
    address.parse::<std::net::IpAddr>().is_ok()
        || known.into_iter().any(|allowed| name.eq_ignore_ascii_case(allowed))
}

/// Returns the bearer token of a request, if it has one.
pub(crate) fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim()).filter(|token| !token.is_empty())
}

/// Returns the session ID of a request, if it has one.
pub(crate) fn session(headers: &HeaderMap) -> Option<&str> {
    headers.get(SESSION_HEADER)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap())).collect()
    }

    #[rstest]
    #[case(Method::GET, &[("host", "127.0.0.1:6443")], Ok(()))]
    #[case(Method::HEAD, &[("host", "[::1]:6443")], Ok(()))]
    #[case(Method::GET, &[("host", "LOCALHOST")], Ok(()))]
    #[case(Method::GET, &[("host", "192.0.2.7:10257"), ("sec-fetch-site", "same-origin")], Ok(()))]
    #[case(Method::POST, &[("host", "127.0.0.1")], Err(InvalidRequest::Method))]
    #[case(Method::GET, &[("host", "rebound.example:6443")], Err(InvalidRequest::Host))]
    #[case(Method::GET, &[("host", "127.0.0.1.rebound.example")], Err(InvalidRequest::Host))]
    #[case(Method::GET, &[("host", "localhost.rebound.example")], Err(InvalidRequest::Host))]
    #[case(Method::GET, &[("host", "Services.Example:443")], Ok(()))]
    #[case(Method::GET, &[("host", "services.example.rebound.example")], Err(InvalidRequest::Host))]
    #[case(Method::GET, &[("host", "rebound.services.example")], Err(InvalidRequest::Host))]
    #[case(Method::GET, &[], Err(InvalidRequest::Host))]
    #[case(Method::GET, &[("host", "127.0.0.1"), ("sec-fetch-site", "cross-site")], Err(InvalidRequest::Origin))]
    #[case(Method::GET, &[("host", "127.0.0.1"), ("sec-fetch-site", "same-site")], Err(InvalidRequest::Origin))]
    fn the_method_host_and_origin_are_checked(
        #[case] method: Method,
        #[case] sent: &[(&'static str, &str)],
        #[case] expected: Result<(), InvalidRequest>,
    ) {
        let (uri, headers) = (Uri::from_static("/page/data"), headers(sent));
        let trusted_hosts = ["services.example".to_owned()];
        let checked =
            check_target(&method, &uri, &headers, &trusted_hosts).and_then(|()| check_origin(&headers));
        assert_eq!(checked, expected);
    }

    #[rstest]
    #[case("Bearer one", Some("one"))]
    #[case("bearer  one ", Some("one"))]
    #[case("Basic one", None)]
    #[case("Bearer ", None)]
    fn bearer_tokens_are_parsed(#[case] header: &str, #[case] expected: Option<&str>) {
        assert_eq!(bearer(&headers(&[("authorization", header)])), expected);
    }
}
