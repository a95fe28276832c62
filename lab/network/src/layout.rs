//! The names, addresses and routes of the lab's network. The module does no I/O.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use crate::error::NetworkError;

/// The host's address in the node network.
const HOST_V4: Ipv4Addr = Ipv4Addr::new(192, 168, 10, 50);
const HOST_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0x192, 0x168, 0x10, 0, 0, 0, 0x50);
/// The prefix length of the node network.
const NODE_PREFIX_LEN_V4: u8 = 24;
const NODE_PREFIX_LEN_V6: u8 = 64;
/// The maximum number of nodes. With more nodes, a node's address would collide with the host's address.
const MAX_NODES: usize = 30;
/// The maximum length of a namespace's name. The name is used as a file name, so it stays well below the length limit for file names.
const MAX_NAME_LENGTH: usize = 200;

/// A node and its addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeAddresses {
    /// The node's name.
    pub name: String,
    /// The node's addresses, at most one for each IP family.
    pub addresses: Vec<IpAddr>,
    /// The node's pod CIDRs.
    pub pod_ranges: Vec<IpNet>,
}

/// Returns the common prefix of the names of a lab's namespaces.
pub(crate) fn prefix(id: &str) -> String {
    format!("scm-lab-{id}-")
}

/// Returns the name of a lab's bridge. The kernel limits interface names to 15 characters.
pub(crate) fn bridge(id: &str) -> String {
    format!("scm{id}")
}

/// Returns the name of the host-side interface that connects a node to the bridge.
pub(crate) fn uplink(id: &str, node: usize) -> String {
    format!("scm{id}n{node}")
}

/// Returns the name of a node's network namespace.
pub(crate) fn node_namespace(id: &str, name: &str) -> String {
    truncate_name(format!("{}{name}", prefix(id)))
}

/// Returns the name of a pod's network namespace. The number distinguishes successive pods with the same name.
pub(crate) fn pod_namespace(id: &str, number: u64, namespace: &str, name: &str) -> String {
    truncate_name(format!("{}pod{number}-{namespace}-{name}", prefix(id)))
}

fn truncate_name(mut name: String) -> String {
    name.truncate(MAX_NAME_LENGTH);
    name
}

/// Returns the host's address in the IP family of `address`.
pub(crate) const fn host_address(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => IpAddr::V4(HOST_V4),
        IpAddr::V6(_) => IpAddr::V6(HOST_V6),
    }
}

/// Returns the prefix length of the node network in the IP family of `address`.
pub(crate) const fn node_network_prefix_len(address: IpAddr) -> u8 {
    match address {
        IpAddr::V4(_) => NODE_PREFIX_LEN_V4,
        IpAddr::V6(_) => NODE_PREFIX_LEN_V6,
    }
}

/// Returns the prefix length of a single address.
pub(crate) const fn host_prefix_len(address: IpAddr) -> u8 {
    match address {
        IpAddr::V4(_) => 32,
        IpAddr::V6(_) => 128,
    }
}

/// Returns the networks that a lab with these nodes and Service ranges needs exclusively.
pub(crate) fn required_networks(nodes: &[NodeAddresses], services: &[IpNet]) -> Vec<IpNet> {
    let node_networks = nodes.first().into_iter().flat_map(|node| &node.addresses);
    let node_networks = node_networks
        .filter_map(|ip| IpNet::new(host_address(*ip), node_network_prefix_len(*ip)).ok())
        .map(|net| net.trunc());
    let pods = nodes.iter().flat_map(|node| &node.pod_ranges);
    node_networks.chain(pods.copied()).chain(services.iter().copied()).collect()
}

/// Checks that there is at least one node, and not more than the limit.
pub(crate) fn check_node_count(nodes: &[NodeAddresses]) -> Result<(), NetworkError> {
    match nodes.len() {
        0 => Err(NetworkError::NoNodes),
        asked if asked > MAX_NODES => Err(NetworkError::TooManyNodes { asked, most: MAX_NODES }),
        _ => Ok(()),
    }
}

/// Checks that the lab's networks overlap none of the existing routes. Default routes are ignored.
pub(crate) fn check_no_overlap(needed: &[IpNet], host_routes: &[IpNet]) -> Result<(), NetworkError> {
    for wanted in needed {
        let overlaps = |net: &&IpNet| {
            net.prefix_len() > 0 && (net.contains(&wanted.network()) || wanted.contains(&net.network()))
        };
        if let Some(route) = host_routes.iter().find(overlaps) {
            let hint = if route.addr() == host_address(route.addr())
                || route.contains(&host_address(route.addr()))
            {
                "another lab is running with --network, or the host's network uses these addresses"
            } else {
                "choose another --service-cluster-ip-range, or omit --network"
            };
            return Err(NetworkError::Taken { wanted: *wanted, there: *route, hint });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn nets(texts: &[&str]) -> Vec<IpNet> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn node() -> NodeAddresses {
        NodeAddresses {
            name: "k8s-node-1".to_owned(),
            addresses: vec!["192.168.10.20".parse().unwrap()],
            pod_ranges: nets(&["10.244.1.0/24"]),
        }
    }

    #[rstest]
    #[case(&["0.0.0.0/0", "172.17.0.0/16", "192.168.1.0/24"], true)]
    #[case(&["192.168.0.0/16"], false)]
    #[case(&["10.244.1.7/32"], false)]
    #[case(&["10.100.0.0/16"], false)]
    fn networks_that_overlap_a_host_route_are_rejected(
        #[case] host_routes: &[&str],
        #[case] is_accepted: bool,
    ) {
        let needed = required_networks(&[node()], &nets(&["10.96.0.0/12"]));
        assert_eq!(needed, nets(&["192.168.10.0/24", "10.244.1.0/24", "10.96.0.0/12"]));
        assert_eq!(check_no_overlap(&needed, &nets(host_routes)).is_ok(), is_accepted);
    }

    #[test]
    fn names_stay_within_the_kernels_limits() {
        let id = "4194304";
        assert!(uplink(id, 30).len() <= 15, "{}", uplink(id, 30));
        assert!(pod_namespace(id, u64::MAX, &"n".repeat(63), &"p".repeat(253)).len() <= 255);
        assert!(node_namespace(id, "k8s-node-1").starts_with(&prefix(id)));
    }

    #[test]
    fn zero_or_too_many_nodes_are_rejected() {
        std::assert_matches!(check_node_count(&[]), Err(NetworkError::NoNodes));
        assert!(check_node_count(&vec![node(); 30]).is_ok());
        std::assert_matches!(check_node_count(&vec![node(); 31]), Err(NetworkError::TooManyNodes { .. }));
    }
}
