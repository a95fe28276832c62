//! The cluster IPs and node ports that a stored Service is still waiting for.
//!
//! A Service is pending from its creation until `service-allocation-controller` has filled in these fields. If the API server
//! does the allocation itself, a Service is never pending.

use std::fmt;

use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};
use service_allocators::Family;
use service_allocators::pools::Kind as ValueKind;
use service_api::service::{
    CLUSTER_IP_NONE, cluster_ip, families, needs_cluster_ip, needs_health_check, ports, stored_cluster_ips,
    type_of,
};

/// A field that has no value yet.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MissingValue<'a> {
    ClusterIp(Family),
    NodePort(&'a ServicePort),
    HealthCheckNodePort,
}

impl MissingValue<'_> {
    pub(crate) fn kind(self) -> ValueKind {
        match self {
            Self::ClusterIp(family) => ValueKind::of(family),
            Self::NodePort(_) | Self::HealthCheckNodePort => ValueKind::Port,
        }
    }

    pub(crate) fn is_cluster_ip(self) -> bool {
        matches!(self, Self::ClusterIp(_))
    }
}

impl fmt::Display for MissingValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClusterIp(family) => write!(f, "clusterIP ({family})"),
            Self::NodePort(port) => match port.name.as_deref().filter(|name| !name.is_empty()) {
                Some(name) => write!(f, "nodePort (port {name})"),
                None => write!(f, "nodePort (port {})", port.port),
            },
            Self::HealthCheckNodePort => f.write_str("healthCheckNodePort"),
        }
    }
}

/// The fields of a Service that are still waiting for a value, in the order in which they are allocated.
pub(crate) fn missing_values(spec: &ServiceSpec) -> Vec<MissingValue<'_>> {
    if !needs_cluster_ip(spec) || cluster_ip(spec) == CLUSTER_IP_NONE {
        return Vec::new();
    }
    let is_unset = |number: Option<i32>| number.is_none_or(|number| number == 0);
    let mut missing: Vec<_> = families_without_address(spec).map(MissingValue::ClusterIp).collect();
    if allocates_node_ports(spec) {
        missing
            .extend(ports(spec).iter().filter(|port| is_unset(port.node_port)).map(MissingValue::NodePort));
    }
    if needs_health_check(spec) && is_unset(spec.health_check_node_port) {
        missing.push(MissingValue::HealthCheckNodePort);
    }
    missing
}

/// The IP families for which the Service has no cluster IP yet. `clusterIPs` should have one address for each entry of `ipFamilies`. A
/// Service that lists no families is assumed to use IPv4.
fn families_without_address(spec: &ServiceSpec) -> impl Iterator<Item = Family> {
    let listed = families(spec).iter().filter_map(|name| Family::parse(name));
    let assumed = families(spec).is_empty().then_some(Family::V4);
    let has_address =
        |position| stored_cluster_ips(spec).get(position).is_some_and(|ip: &String| !ip.is_empty());
    listed
        .chain(assumed)
        .enumerate()
        .filter(move |(position, _)| !has_address(*position))
        .map(|(_, family)| family)
}

fn allocates_node_ports(spec: &ServiceSpec) -> bool {
    match type_of(spec) {
        "NodePort" => true,
        "LoadBalancer" => spec.allocate_load_balancer_node_ports != Some(false),
        _ => false,
    }
}
