//! The names of chains and sets. They are the same as in kube-proxy's nftables mode, so that existing knowledge and tools apply.
//!
//! A name includes the first eight base32 characters of the SHA-256 hash of its full text, so truncated names remain distinct.

use std::{net::IpAddr, sync::Arc};

use data_encoding::BASE32;
use ring::digest::{SHA256, digest};

use crate::endpoint::{EndpointAddress, Protocol, ServiceKey};

/// The name of a chain or set, which is cheap to clone.
pub type Name = Arc<str>;

/// The comment of the table. kube-proxy uses the same comment, so the comment also identifies a table that kube-proxy wrote.
pub(crate) const TABLE_COMMENT: &str = "rules for kube-proxy";
/// kube-proxy's mode `iptables` creates this chain when it starts. This proxy never creates it.
pub(crate) const CANARY: &str = "KUBE-PROXY-CANARY";
/// kube-proxy's mode `ipvs` does not create [`CANARY`], but each of its syncs creates this chain in the table `nat`. This proxy never does.
pub(crate) const IPVS_CANARY: &str = "KUBE-LOAD-BALANCER";
/// The name of the table, in the families `ip` and `ip6`.
pub(crate) const TABLE: &str = "kube-proxy";
/// The table that protects the node while the connections of IPVS are drained.
pub(crate) const DRAIN_TABLE: &str = "ipvs-drain";
/// The maximum length of a name after its prefix. This leaves room for the longest prefix and the final NUL within the kernel's limit of
/// 256 bytes.
const MAX_NAME_LENGTH: usize = 240;
const HASH_LENGTH: usize = 8;
const TRUNCATION_SUFFIX: &str = "...";

/// The name of a proxy's table. A proxy with `--service-proxy-name` has its own table, so that it can coexist with the main proxy.
pub(crate) fn table(proxy_name: Option<&str>) -> Name {
    proxy_name.map_or_else(|| TABLE.into(), |name| format!("{TABLE}-{name}").into())
}

/// Returns the hash with which a name begins.
pub(crate) fn hash(text: &str) -> String {
    let mut encoded = BASE32.encode(digest(&SHA256, text.as_bytes()).as_ref());
    encoded.truncate(HASH_LENGTH);
    encoded
}

fn with_hash_prefix(text: &str) -> String {
    let mut name = format!("{}-{text}", hash(text));
    if name.len() > MAX_NAME_LENGTH {
        name.truncate(MAX_NAME_LENGTH - TRUNCATION_SUFFIX.len());
        name.push_str(TRUNCATION_SUFFIX);
    }
    name
}

/// Returns the common part of the names of a Service port: `HASH-namespace/name/protocol/port`.
pub fn port_base(service: &ServiceKey, protocol: Protocol, port_name: &str) -> String {
    with_hash_prefix(&port_path(service, protocol, port_name))
}

fn port_path(service: &ServiceKey, protocol: Protocol, port_name: &str) -> String {
    format!("{service}/{protocol}/{port_name}")
}

/// Returns the common part of the names of one endpoint: `HASH-namespace/name/protocol/port__address/port`. The colons of an IPv6 address
/// are replaced by dots.
pub(crate) fn endpoint_base(
    service: &ServiceKey,
    protocol: Protocol,
    port_name: &str,
    endpoint: EndpointAddress,
) -> String {
    let address = match endpoint.ip {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => ip.to_string().replace(':', "."),
    };
    with_hash_prefix(&format!("{}__{address}/{}", port_path(service, protocol, port_name), endpoint.port))
}

/// Returns the address in a name from [`endpoint_base`], unless the name was truncated.
pub(crate) fn endpoint_address(name: &str) -> Option<IpAddr> {
    let (address, _port) = name.rsplit_once("__")?.1.split_once('/')?;
    address.parse().or_else(|_| address.replace('.', ":").parse()).ok()
}

/// Whether a chain belongs to a Service. Such a chain has a slash in its name.
pub(crate) fn of_service(chain: &str) -> bool {
    chain.contains('/')
}

/// Whether a chain belongs to one endpoint. kube-proxy 1.34 does not rewrite such a chain if it exists, so an endpoint's chain must never
/// be left empty.
pub(crate) fn of_endpoint(chain: &str) -> bool {
    chain.starts_with("endpoint-")
}

/// Whether a set records clients for session affinity.
pub(crate) fn is_affinity(set: &str) -> bool {
    set.starts_with("affinity-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_those_of_kube_proxy() {
        let hello = ServiceKey::new("demo", "hello");
        assert_eq!(port_base(&hello, Protocol::Tcp, "http"), "VSI2YVQZ-demo/hello/tcp/http");
        let dns = ServiceKey::new("kube-system", "kube-dns");
        assert_eq!(port_base(&dns, Protocol::Udp, "dns"), "FY5PMXPG-kube-system/kube-dns/udp/dns");
        let sticky = ServiceKey::new("demo", "hello-sticky");
        let endpoint = EndpointAddress { ip: "172.20.172.17".parse().unwrap(), port: 8080 };
        assert_eq!(
            endpoint_base(&sticky, Protocol::Tcp, "http", endpoint),
            "GWRCMAKN-demo/hello-sticky/tcp/http__172.20.172.17/8080"
        );
    }

    #[test]
    fn an_endpoint_name_has_no_colon_and_is_truncated_if_too_long() {
        let key = ServiceKey::new(&"n".repeat(63), &"s".repeat(63));
        let endpoint =
            EndpointAddress { ip: "fd00:1111:2222:3333:4444:5555:6666:7777".parse().unwrap(), port: 65535 };
        let name = endpoint_base(&key, Protocol::Sctp, &"p".repeat(63), endpoint);
        assert!(
            name.len() <= MAX_NAME_LENGTH && !name.contains(':') && name.ends_with(TRUNCATION_SUFFIX),
            "{name}"
        );
    }
}
