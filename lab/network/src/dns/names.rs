//! Resolves cluster DNS names from Services and EndpointSlices. The module does no I/O.

use std::net::IpAddr;

use serde_json::Value;

/// The cluster's domain.
pub(super) const DOMAIN: &str = "cluster.local";

/// The object that a queried name refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum QueryTarget {
    /// A Service, or one of its pods by hostname.
    Service {
        /// The Service's name.
        service: String,
        /// Its namespace.
        namespace: String,
        /// The host name of a pod.
        host: Option<String>,
    },
    /// A name in the cluster domain that does not have the form of a Service or pod name.
    Malformed,
    /// A name outside the cluster domain.
    OutsideCluster,
}

/// The result of a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LookupResult {
    /// The addresses of the name, in both IP families. The list may be empty.
    Addresses(Vec<IpAddr>),
    /// The name is an alias (CNAME) for another name.
    Alias(String),
    /// There is no such name.
    NoSuchName,
}

/// Parses a name. Case and a trailing dot are ignored.
pub(super) fn parse_name(name: &str) -> QueryTarget {
    let name = name.trim_end_matches('.').to_lowercase();
    let Some(rest) = name.strip_suffix(DOMAIN) else { return QueryTarget::OutsideCluster };
    if !rest.is_empty() && !rest.ends_with('.') {
        return QueryTarget::OutsideCluster;
    }
    let labels: Vec<&str> = rest.split('.').filter(|label| !label.is_empty()).collect();
    match labels[..] {
        [service, namespace, "svc"] => {
            QueryTarget::Service { service: service.to_owned(), namespace: namespace.to_owned(), host: None }
        }
        [host, service, namespace, "svc"] => QueryTarget::Service {
            service: service.to_owned(),
            namespace: namespace.to_owned(),
            host: Some(host.to_owned()),
        },
        _ => QueryTarget::Malformed,
    }
}

/// Resolves the name of a Service, or of its pod with the hostname `host`.
pub(super) fn resolve_service(service: &Value, slices: &[Value], host: Option<&str>) -> LookupResult {
    let spec = &service["spec"];
    let text = |field: &str| spec.get(field).and_then(Value::as_str).unwrap_or_default();
    if text("type") == "ExternalName" {
        return if host.is_none() {
            LookupResult::Alias(text("externalName").to_owned())
        } else {
            LookupResult::NoSuchName
        };
    }
    if text("clusterIP") != "None" {
        let ips = spec.get("clusterIPs").and_then(Value::as_array).into_iter().flatten();
        let ips = ips.filter_map(|ip| ip.as_str()?.parse().ok());
        return if host.is_none() {
            LookupResult::Addresses(ips.collect())
        } else {
            LookupResult::NoSuchName
        };
    }
    let endpoints = slices.iter().filter_map(|slice| slice.get("endpoints")?.as_array()).flatten();
    let ready = endpoints.filter(|endpoint| endpoint["conditions"]["ready"] != false);
    let matching = ready.filter(|endpoint| {
        host.is_none_or(|host| endpoint.get("hostname").and_then(Value::as_str) == Some(host))
    });
    let addresses = matching.filter_map(|endpoint| endpoint.get("addresses")?.as_array()).flatten();
    let ips: Vec<IpAddr> = addresses.filter_map(|ip| ip.as_str()?.parse().ok()).collect();
    if ips.is_empty() && host.is_some() { LookupResult::NoSuchName } else { LookupResult::Addresses(ips) }
}

/// Returns the `/etc/resolv.conf` of a pod in this namespace.
pub(crate) fn resolv_conf(server: IpAddr, namespace: &str) -> String {
    format!("search {namespace}.svc.{DOMAIN} svc.{DOMAIN} {DOMAIN}\nnameserver {server}\noptions ndots:5\n")
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;

    use super::*;

    fn service(name: &str, host: Option<&str>) -> QueryTarget {
        QueryTarget::Service {
            service: name.to_owned(),
            namespace: "demo".to_owned(),
            host: host.map(str::to_owned),
        }
    }

    #[rstest]
    #[case("hello.demo.svc.cluster.local.", service("hello", None))]
    #[case("HELLO.demo.svc.cluster.local", service("hello", None))]
    #[case("web-0.hello.demo.svc.cluster.local.", service("hello", Some("web-0")))]
    #[case("hello.demo.cluster.local.", QueryTarget::Malformed)]
    #[case("cluster.local.", QueryTarget::Malformed)]
    #[case("notcluster.local.", QueryTarget::OutsideCluster)]
    #[case("ghcr.io.", QueryTarget::OutsideCluster)]
    fn names_are_parsed(#[case] name: &str, #[case] expected: QueryTarget) {
        assert_eq!(parse_name(name), expected);
    }

    #[test]
    fn cluster_ip_external_name_and_headless_services_resolve() {
        let ips =
            |texts: &[&str]| LookupResult::Addresses(texts.iter().map(|ip| ip.parse().unwrap()).collect());
        let cluster_ip_service =
            json!({"spec": {"clusterIP": "10.96.0.1", "clusterIPs": ["10.96.0.1", "fd00::1"]}});
        assert_eq!(resolve_service(&cluster_ip_service, &[], None), ips(&["10.96.0.1", "fd00::1"]));
        assert_eq!(resolve_service(&cluster_ip_service, &[], Some("web-0")), LookupResult::NoSuchName);
        let external = json!({"spec": {"type": "ExternalName", "externalName": "ghcr.io"}});
        assert_eq!(resolve_service(&external, &[], None), LookupResult::Alias("ghcr.io".to_owned()));
        let headless = json!({"spec": {"clusterIP": "None", "clusterIPs": ["None"]}});
        let slice = json!({"endpoints": [
            {"addresses": ["10.244.1.2"], "hostname": "web-0", "conditions": {"ready": true}},
            {"addresses": ["10.244.1.3"], "hostname": "web-1", "conditions": {"ready": false}},
            {"addresses": ["10.244.1.4"], "conditions": {}}]});
        let slices = [slice];
        assert_eq!(resolve_service(&headless, &slices, None), ips(&["10.244.1.2", "10.244.1.4"]));
        assert_eq!(resolve_service(&headless, &slices, Some("web-0")), ips(&["10.244.1.2"]));
        assert_eq!(resolve_service(&headless, &slices, Some("web-1")), LookupResult::NoSuchName);
        assert_eq!(resolve_service(&headless, &[], None), ips(&[]));
    }
}
