//! The cluster IPs and node ports that a Service uses.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Service;
use service_allocators::pools::Value;
use service_api::service::{cluster_ips, ports, spec_of};

/// Whether a Service has this cluster IP or node port. Its health check node port counts as a node port.
pub(super) fn has(service: &Service, value: Value) -> bool {
    each_value(service).any(|own| own == value)
}

/// The cluster IPs and node ports of a Service.
pub(crate) fn values(service: &Service) -> BTreeSet<Value> {
    each_value(service).collect()
}

fn each_value(service: &Service) -> impl Iterator<Item = Value> {
    let spec = spec_of(service);
    let addresses = cluster_ips(spec).iter().chain(&spec.cluster_ip).filter_map(|text| text.parse().ok());
    let numbers = ports(spec).iter().filter_map(|port| port.node_port).chain(spec.health_check_node_port);
    let numbers = numbers.filter_map(|number| u16::try_from(number).ok().filter(|number| *number != 0));
    addresses.map(Value::Address).chain(numbers.map(Value::Port))
}
