//! Accessors for the cluster IPs and node ports of a Service, in addition to the accessors in `service-api`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};
use service_api::address::{Family, parse_lenient};
use service_api::service::{
    CLUSTER_IP_NONE, cluster_ip, families, needs_cluster_ip, needs_health_check, needs_node_port, ports,
    protocol, stored_cluster_ips, type_of,
};

use crate::port::Protocols;

/// Whether missing node ports are allocated automatically. A load balancer can opt out (KEP-1864).
pub(crate) fn allocates_node_ports(spec: &ServiceSpec) -> bool {
    match type_of(spec) {
        "NodePort" => true,
        "LoadBalancer" => spec.allocate_load_balancer_node_ports.unwrap_or(true),
        _ => false,
    }
}

pub(crate) fn is_headless_without_selector(spec: &ServiceSpec) -> bool {
    cluster_ip(spec) == CLUSTER_IP_NONE && spec.selector.as_ref().is_none_or(BTreeMap::is_empty)
}

/// Whether the Service has or needs cluster IPs, which is true unless it is headless or of type ExternalName.
pub(crate) fn holds_addresses(spec: &ServiceSpec) -> bool {
    needs_cluster_ip(spec) && stored_cluster_ips(spec) != [CLUSTER_IP_NONE]
}

/// Parses a cluster IP as kube-apiserver allocates it: an IPv4-mapped IPv6 address counts as the plain IPv4 address. Validation rejects
/// that spelling in a request, but an older API server may have stored it.
pub(crate) fn address(text: &str) -> Option<IpAddr> {
    parse_lenient(text).map(|address| address.to_canonical())
}

/// The addresses that a stored Service holds.
pub(crate) fn held_addresses(spec: &ServiceSpec) -> Vec<IpAddr> {
    if !holds_addresses(spec) {
        return Vec::new();
    }
    stored_cluster_ips(spec).iter().filter_map(|text| address(text)).collect()
}

/// The cluster IPs that are not spelled canonically in the spec. Each item is the parsed address and its spelling in the spec.
///
/// The spelling matters because kube-apiserver's repair loop compares it with the name of the IPAddress, which is canonical. If the two
/// differ, the loop considers the IPAddress unused and deletes it.
pub fn non_canonical_addresses(spec: &ServiceSpec) -> impl Iterator<Item = (IpAddr, &str)> {
    // An IPv4 address that parses strictly is canonical, so most addresses can skip the comparison below.
    let candidates = stored_cluster_ips(spec).iter().filter(|text| text.parse::<Ipv4Addr>().is_err());
    candidates.filter_map(|text| {
        let ip = address(text)?;
        (ip.to_string() != *text).then_some((ip, text.as_str()))
    })
}

/// The node ports that a stored Service holds, with the protocols of each. They include the health check node port, which is TCP.
pub(crate) fn held_ports(spec: &ServiceSpec) -> BTreeMap<u16, Protocols> {
    let mut held = BTreeMap::new();
    let mut add = |port: Option<i32>, protocols| {
        if let Some(port) = port.and_then(|p| u16::try_from(p).ok()).filter(|p| *p != 0) {
            let held_protocols: &mut Protocols = held.entry(port).or_default();
            *held_protocols = held_protocols.and(protocols);
        }
    };
    if needs_node_port(spec) {
        for port in ports(spec) {
            add(port.node_port, Protocols::named(protocol(port)));
        }
    }
    if needs_health_check(spec) {
        add(spec.health_check_node_port, Protocols::TCP);
    }
    held
}

/// A field that has no value yet.
#[derive(Clone, Copy, Debug)]
pub enum MissingValue<'a> {
    /// The cluster IP of this family.
    ClusterIp(Family),
    /// The node port of this port.
    NodePort(&'a ServicePort),
    /// The health check node port.
    HealthCheckNodePort,
}

impl MissingValue<'_> {
    /// Whether it is a cluster IP.
    pub fn is_cluster_ip(self) -> bool {
        matches!(self, Self::ClusterIp(_))
    }
}

impl fmt::Display for MissingValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClusterIp(family) => write!(f, "clusterIP ({family})"),
            Self::NodePort(port) => write!(f, "nodePort (port {})", port_name(port)),
            Self::HealthCheckNodePort => f.write_str("healthCheckNodePort"),
        }
    }
}

/// The values that a Service still needs. It needs a cluster IP for each of its `ipFamilies`, or for IPv4 if it lists none.
pub fn missing_values(spec: &ServiceSpec) -> Vec<MissingValue<'_>> {
    if !holds_addresses(spec) {
        return Vec::new();
    }
    let listed = families(spec).iter().filter_map(|name| Family::parse(name));
    let mut missing: Vec<_> = (listed.chain(families(spec).is_empty().then_some(Family::V4)).enumerate())
        .filter(|(position, _)| stored_cluster_ips(spec).get(*position).is_none_or(String::is_empty))
        .map(|(_, family)| MissingValue::ClusterIp(family))
        .collect();
    let is_unset = |number: Option<i32>| number.unwrap_or(0) == 0;
    if allocates_node_ports(spec) {
        missing
            .extend(ports(spec).iter().filter(|port| is_unset(port.node_port)).map(MissingValue::NodePort));
    }
    if needs_health_check(spec) && is_unset(spec.health_check_node_port) {
        missing.push(MissingValue::HealthCheckNodePort);
    }
    missing
}

/// The name of a port, or its number if it has no name.
pub(crate) fn port_name(port: &ServicePort) -> String {
    port.name.clone().filter(|name| !name.is_empty()).unwrap_or_else(|| port.port.to_string())
}
