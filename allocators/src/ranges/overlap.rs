//! Describes where a range overlaps the networks of pods and nodes, or the ports of a node's outgoing connections.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use super::Objects;
use crate::port::NodePortRange;

/// A message for each pod network that `net` overlaps, and for each node address that `net` contains.
pub(super) fn of_cidr(net: IpNet, objects: &Objects) -> Vec<String> {
    let mut messages = Vec::new();
    for pods in pod_networks(objects) {
        if net.contains(&pods) || pods.contains(&net) {
            messages.push(format!("overlaps the pod network {pods}"));
        }
    }
    for node in &objects.nodes {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        for address in node.status.iter().filter_map(|status| status.addresses.as_ref()).flatten() {
            if let Ok(ip) = address.address.parse::<IpAddr>()
                && net.contains(&ip)
            {
                messages.push(format!("contains the address {ip} of Node {name}"));
            }
        }
    }
    messages
}

/// A message if `ports` overlaps `ephemeral`, the range of source ports for a node's outgoing connections.
pub(super) fn of_ports(ports: NodePortRange, ephemeral: NodePortRange) -> Vec<String> {
    if !ports.overlaps(ephemeral) {
        return Vec::new();
    }
    vec![format!(
        "overlaps the ephemeral ports {ephemeral} (net.ipv4.ip_local_port_range): \
         an outgoing connection can occupy a node port"
    )]
}

/// The pod CIDRs of all nodes.
fn pod_networks(objects: &Objects) -> BTreeSet<IpNet> {
    let specs = objects.nodes.iter().filter_map(|node| node.spec.as_ref());
    let texts = specs.flat_map(|spec| spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr));
    texts.filter_map(|text| text.parse().ok()).collect()
}
