//! Selects the HTTP proxy for a server from the environment, by kubectl's rules (golang.org/x/net/http/httpproxy).
//!
//! kube and hyper-util follow different rules. See `docs/decisions/0010-api-connections.md`.

use std::net::IpAddr;

use http::{Uri, uri::InvalidUri};
use ipnet::IpNet;

/// A proxy that is not a valid URL.
#[derive(Debug, thiserror::Error)]
#[error("the proxy {text:?} is not a valid URL: {source}; check HTTPS_PROXY and HTTP_PROXY")]
pub struct ProxyError {
    text: String,
    source: InvalidUri,
}

/// The proxy variables.
#[derive(Debug, Clone, Default)]
pub(super) struct Environment {
    /// `HTTPS_PROXY`, for HTTPS servers.
    https: Option<String>,
    /// `HTTP_PROXY`, for HTTP servers.
    http: Option<String>,
    /// `NO_PROXY`: the hosts that are reached directly.
    no_proxy: String,
}

impl Environment {
    /// Reads the variables of this process. The uppercase names take precedence.
    pub(super) fn of_process() -> Self {
        let variable = |names: [&str; 2]| {
            let mut values = names.into_iter().filter_map(|name| std::env::var(name).ok());
            values.find(|value| !value.is_empty())
        };
        Self {
            https: variable(["HTTPS_PROXY", "https_proxy"]),
            http: variable(["HTTP_PROXY", "http_proxy"]),
            no_proxy: variable(["NO_PROXY", "no_proxy"]).unwrap_or_default(),
        }
    }

    /// Returns the proxy for a server, or `None` if the server is reached directly.
    pub(super) fn proxy_for(&self, server: &Uri) -> Result<Option<Uri>, ProxyError> {
        let https = server.scheme_str() == Some("https");
        let Some(proxy) = (if https { &self.https } else { &self.http }) else { return Ok(None) };
        let host = server.host().unwrap_or_default().trim_matches(['[', ']']).to_ascii_lowercase();
        let port = server.port_u16().unwrap_or(if https { 443 } else { 80 });
        if is_loopback(server)
            || self.no_proxy.split(',').any(|entry| matches_host(entry.trim(), &host, port))
        {
            return Ok(None);
        }
        // `proxy:3128` is an authority without a scheme.
        let text = if proxy.contains("://") { proxy.clone() } else { format!("http://{proxy}") };
        text.parse().map(Some).map_err(|source| ProxyError { text: redacted(&text), source })
    }
}

/// Hides the credentials of a URL that cannot be parsed.
fn redacted(url: &str) -> String {
    url.rsplit_once('@').map_or_else(|| url.to_owned(), |(_, host)| format!("***@{host}"))
}

/// Whether a URL refers to the local machine, by `localhost` or a loopback address.
pub(super) fn is_loopback(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost")
        || host.parse().is_ok_and(|address: IpAddr| address.to_canonical().is_loopback())
}

/// Whether an entry of `NO_PROXY` matches a host. An entry is `*`, a CIDR, an address or a domain. A domain matches itself and its
/// subdomains, but a domain with a leading dot matches only its subdomains. Domains and addresses may have a port. Any other entry matches
/// nothing.
fn matches_host(entry: &str, host: &str, port: u16) -> bool {
    if entry == "*" {
        return true;
    }
    let entry = entry.to_ascii_lowercase();
    if let Ok(network) = entry.parse::<IpNet>() {
        return host.parse().is_ok_and(|address: IpAddr| network.contains(&address));
    }
    let (name, entry_port) = match entry.rsplit_once(':') {
        // An IPv6 address without brackets has no port, so its last colon is not a separator.
        Some((name, digits)) if !name.contains(':') || name.ends_with(']') => (name, Some(digits)),
        _ => (entry.as_str(), None),
    };
    let name = name.trim_matches(['[', ']']);
    if name.is_empty()
        || entry_port.is_some_and(|entry_port| !entry_port.is_empty() && entry_port.parse() != Ok(port))
    {
        return false;
    }
    if let (Ok(listed), Ok(address)) = (name.parse::<IpAddr>(), host.parse::<IpAddr>()) {
        return listed.to_canonical() == address.to_canonical();
    }
    let without_wildcard = name.trim_prefix('*');
    if let Some(domain) = without_wildcard.strip_prefix('.') {
        return host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'));
    }
    host == name || host.strip_suffix(name).is_some_and(|rest| rest.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn environment(no_proxy: &str) -> Environment {
        Environment {
            https: Some("http://proxy:3128".into()),
            http: Some("plain:80".into()),
            no_proxy: no_proxy.into(),
        }
    }

    fn proxy(server: &str, no_proxy: &str) -> Option<String> {
        let proxy = environment(no_proxy).proxy_for(&server.parse().unwrap()).unwrap();
        proxy.map(|proxy| proxy.to_string())
    }

    #[rstest]
    #[case::loopback_v4("https://127.0.0.1:41234")]
    #[case::another_loopback("https://127.0.1.1")]
    #[case::loopback_v6("https://[::1]:6443")]
    #[case::by_name("https://localhost:6443")]
    #[case::plain_http("http://localhost:8080")]
    fn a_server_on_this_machine_is_reached_directly(#[case] server: &str) {
        assert_eq!(proxy(server, ""), None);
    }

    #[test]
    fn the_servers_scheme_selects_the_proxy() {
        assert_eq!(proxy("https://10.0.0.1:6443", "").as_deref(), Some("http://proxy:3128/"));
        assert_eq!(proxy("http://10.0.0.1:8080", "").as_deref(), Some("http://plain:80/"));
        assert!(Environment::default().proxy_for(&Uri::from_static("https://a")).unwrap().is_none());
        let malformed = Environment { https: Some("http://a b".into()), ..Environment::default() };
        assert!(malformed.proxy_for(&Uri::from_static("https://a")).unwrap_err().to_string().contains("a b"));
    }

    #[test]
    fn an_error_hides_the_password() {
        let invalid =
            Environment { https: Some("http://me:top secret@proxy".into()), ..Environment::default() };
        let error = invalid.proxy_for(&Uri::from_static("https://a")).unwrap_err().to_string();
        assert!(error.contains("***@proxy") && !error.contains("secret"), "{error}");
    }

    #[rstest]
    #[case("*", true)]
    #[case("10.1.2.3", true)]
    #[case("10.1.2.3:6443", true)]
    #[case("10.1.2.3:443", false)]
    #[case("10.1.2.3:", true)]
    #[case("::ffff:10.1.2.3", true)]
    #[case("10.1.2.4", false)]
    #[case("10.0.0.0/8", true)]
    #[case(" 192.168.0.0/16 , 10.1.0.0/16,", true)]
    #[case("fd00::/8,", false)]
    #[case(",,", false)]
    fn no_proxy_matches_an_ipv4_address(#[case] no_proxy: &str, #[case] direct: bool) {
        assert_eq!(proxy("https://10.1.2.3:6443", no_proxy).is_none(), direct);
    }

    #[rstest]
    #[case("example.org", true)]
    #[case("EXAMPLE.org:443", true)]
    #[case("k8s.example.org", true)]
    #[case(".example.org", true)]
    #[case("*.example.org", true)]
    #[case(".k8s.example.org", false)]
    #[case("ample.org", false)]
    #[case("example.org:8443", false)]
    #[case(".", false)]
    fn no_proxy_matches_a_host_name(#[case] no_proxy: &str, #[case] direct: bool) {
        assert_eq!(proxy("https://K8s.example.org", no_proxy).is_none(), direct);
    }

    #[rstest]
    #[case("fd00::1", true)]
    #[case("[fd00::1]:6443", true)]
    #[case("[fd00::1]:443", false)]
    #[case("fd00:0:0:0:0:0:0:1", true)]
    #[case("fd00::/16", true)]
    fn no_proxy_matches_an_ipv6_address(#[case] no_proxy: &str, #[case] direct: bool) {
        assert_eq!(proxy("https://[fd00::1]:6443", no_proxy).is_none(), direct);
    }
}
