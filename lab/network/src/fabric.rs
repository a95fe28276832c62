//! The lab's network namespaces and the links between them.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use crate::{
    error::NetworkError,
    layout::{self, NodeAddresses, host_address, host_prefix_len, node_network_prefix_len},
    leftovers::{self, LockFile},
    links::Links,
    namespace::{self, Namespace},
};

/// The configuration of a network.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The nodes.
    pub nodes: Vec<NodeAddresses>,
    /// The ranges of cluster IPs. The host routes them through the first node.
    pub service_ranges: Vec<IpNet>,
}

/// The network of one lab: a bridge on the host, and a network namespace for each node and pod. [`Fabric::remove`] removes the whole
/// network.
#[derive(Debug)]
pub struct Fabric {
    id: String,
    nodes: Vec<Node>,
    service_ranges: Vec<IpNet>,
    /// The netlink connection to the host's network namespace.
    host_links: Links,
    /// A counter that gives each pod's namespace and link a unique number.
    next_pod_number: AtomicU64,
    _lock_file: LockFile,
}

#[derive(Debug)]
struct Node {
    /// The node's name, addresses and pod CIDRs.
    layout: NodeAddresses,
    namespace: Namespace,
    links: Links,
}

/// A pod's attachment to the network.
#[derive(Debug)]
pub(crate) struct PodLink {
    /// The pod's network namespace.
    pub(crate) namespace: Namespace,
    /// The name of the node's end of the veth pair.
    link: String,
    /// The index of the pod's node in `Fabric::nodes`.
    node: usize,
}

impl Fabric {
    /// Creates the nodes' namespaces and connects them. First removes any networks left behind by labs that were killed.
    pub async fn create(settings: Settings) -> Result<Self, NetworkError> {
        layout::check_node_count(&settings.nodes)?;
        if !nix::unistd::geteuid().is_root() {
            return Err(NetworkError::NotRoot);
        }
        let host_links = Links::of_current_thread()
            .map_err(|source| NetworkError::Namespace { name: "of the host".to_owned(), source })?;
        leftovers::remove(&host_links).await;
        let needed = layout::required_networks(&settings.nodes, &settings.service_ranges);
        layout::check_no_overlap(&needed, &host_links.route_destinations().await?)?;
        let id = std::process::id().to_string();
        let lock_file = LockFile::acquire(&id)?;
        let mut fabric = Self {
            id,
            nodes: Vec::new(),
            service_ranges: settings.service_ranges.clone(),
            host_links,
            next_pod_number: AtomicU64::new(0),
            _lock_file: lock_file,
        };
        match fabric.connect_nodes(settings).await {
            Ok(()) => Ok(fabric),
            Err(error) => {
                fabric.remove().await;
                Err(error)
            }
        }
    }

    async fn connect_nodes(&mut self, settings: Settings) -> Result<(), NetworkError> {
        let bridge = self.host_links.create_bridge(&layout::bridge(&self.id)).await?;
        let node_addresses = settings.nodes.first().map_or_default(|node| node.addresses.clone());
        for ip in node_addresses {
            self.host_links.add_address(bridge, host_address(ip), node_network_prefix_len(ip)).await?;
        }
        for (number, layout) in settings.nodes.iter().enumerate() {
            let node = self.create_node(number, layout, bridge).await?;
            self.nodes.push(node);
        }
        for node in &self.nodes {
            let eth0 = node.links.index("eth0").await?;
            for other in settings.nodes.iter().filter(|other| **other != node.layout) {
                add_pod_routes(&node.links, eth0, other).await?;
            }
            add_pod_routes(&self.host_links, bridge, &node.layout).await?;
        }
        let first_node_addresses = settings.nodes.first().map_or_default(|node| node.addresses.clone());
        for range in &settings.service_ranges {
            if let Some(next_hop) =
                first_node_addresses.iter().find(|ip| ip.is_ipv4() == range.addr().is_ipv4())
            {
                self.host_links.add_route(*range, bridge, Some(*next_hop)).await?;
            }
        }
        Ok(())
    }

    async fn create_node(
        &self,
        number: usize,
        layout: &NodeAddresses,
        bridge: u32,
    ) -> Result<Node, NetworkError> {
        let namespace = Namespace::create(&layout::node_namespace(&self.id, &layout.name))?;
        set_sysctls(&namespace, true)?;
        self.host_links.create_veth_pair(&layout::uplink(&self.id, number), &namespace, Some(bridge)).await?;
        let links = Links::of(&namespace)?;
        links.bring_up("lo").await?;
        let eth0 = links.bring_up("eth0").await?;
        for ip in &layout.addresses {
            links.add_address(eth0, *ip, node_network_prefix_len(*ip)).await?;
            links.add_route(default_route(*ip), eth0, Some(host_address(*ip))).await?;
        }
        Ok(Node { layout: layout.clone(), namespace, links })
    }

    /// Returns the network namespaces of the nodes, by node name.
    pub fn nodes(&self) -> HashMap<String, Namespace> {
        self.nodes.iter().map(|node| (node.layout.name.clone(), node.namespace.clone())).collect()
    }

    /// Returns the ranges of cluster IPs.
    pub(crate) fn service_ranges(&self) -> &[IpNet] {
        &self.service_ranges
    }

    /// Returns the host's addresses in the node network.
    pub fn machine_addresses(&self) -> Vec<IpAddr> {
        let node_addresses = self.nodes.first().into_iter().flat_map(|node| &node.layout.addresses);
        node_addresses.map(|ip| host_address(*ip)).collect()
    }

    /// Creates a pod's network namespace and connects it to its node. Returns `None` if the node does not exist.
    pub(crate) async fn add_pod(
        &self,
        node: &str,
        (namespace, name): (&str, &str),
        addresses: &[IpAddr],
    ) -> Result<Option<PodLink>, NetworkError> {
        let Some(node_number) = self.nodes.iter().position(|candidate| candidate.layout.name == node) else {
            return Ok(None);
        };
        let number = self.next_pod_number.fetch_add(1, Ordering::Relaxed);
        let pod_netns = Namespace::create(&layout::pod_namespace(&self.id, number, namespace, name))?;
        let link = PodLink { namespace: pod_netns, link: format!("pod{number}"), node: node_number };
        match self.connect_pod(&link, addresses).await {
            Ok(()) => Ok(Some(link)),
            Err(error) => {
                self.remove_pod(&link).await;
                Err(error)
            }
        }
    }

    async fn connect_pod(&self, pod: &PodLink, addresses: &[IpAddr]) -> Result<(), NetworkError> {
        let node = &self.nodes[pod.node];
        set_sysctls(&pod.namespace, false)?;
        let node_end_index = node.links.create_veth_pair(&pod.link, &pod.namespace, None).await?;
        let links = Links::of(&pod.namespace)?;
        links.bring_up("lo").await?;
        let eth0 = links.bring_up("eth0").await?;
        for ip in addresses {
            let host_route =
                |ip: IpAddr| IpNet::new(ip, host_prefix_len(ip)).map_err(|_| NetworkError::Family(ip));
            let has_same_family = |candidate: &&IpAddr| candidate.is_ipv4() == ip.is_ipv4();
            let gateway =
                *node.layout.addresses.iter().find(has_same_family).ok_or(NetworkError::Family(*ip))?;
            // The node's address is the pod's gateway, so it is added to the node's end of every pod link.
            node.links.add_address(node_end_index, gateway, host_prefix_len(gateway)).await?;
            node.links.add_route(host_route(*ip)?, node_end_index, None).await?;
            links.add_address(eth0, *ip, host_prefix_len(*ip)).await?;
            links.add_route(host_route(gateway)?, eth0, None).await?;
            links.add_route(default_route(*ip), eth0, Some(gateway)).await?;
        }
        Ok(())
    }

    /// Removes a pod's namespace.
    pub(crate) async fn remove_pod(&self, pod: &PodLink) {
        // Deleting the node's end of the link removes the veth pair immediately. Removing only the namespace would leave the pair in
        // place for a while, because the kernel cleans up namespaces asynchronously.
        let _ = self.nodes[pod.node].links.delete(&pod.link).await;
        if let Err(error) = pod.namespace.remove() {
            tracing::warn!(%error, "failed to remove pod network");
        }
    }

    /// Removes all namespaces and links of this lab.
    pub async fn remove(self) {
        namespace::remove_all(&layout::prefix(&self.id));
        if let Err(error) = self.host_links.delete(&layout::bridge(&self.id)).await {
            tracing::warn!(%error, "failed to remove the lab's bridge");
        }
        for number in 0..self.nodes.len() {
            let _ = self.host_links.delete(&layout::uplink(&self.id, number)).await;
        }
    }
}

/// Adds routes to a node's pod ranges through the node's address.
async fn add_pod_routes(links: &Links, link: u32, node: &NodeAddresses) -> Result<(), NetworkError> {
    for range in &node.pod_ranges {
        if let Some(next_hop) = node.addresses.iter().find(|ip| ip.is_ipv4() == range.addr().is_ipv4()) {
            links.add_route(*range, link, Some(*next_hop)).await?;
        }
    }
    Ok(())
}

fn default_route(same_family_ip: IpAddr) -> IpNet {
    match same_family_ip {
        IpAddr::V4(_) => IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 0)),
        IpAddr::V6(_) => IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::UNSPECIFIED, 0)),
    }
}

/// Sets a namespace's sysctls. They turn off duplicate address detection and allow asymmetric routing. On a node, they also turn on
/// packet forwarding.
fn set_sysctls(namespace: &Namespace, is_node: bool) -> Result<(), NetworkError> {
    let mut settings = vec![("net/ipv4/conf/all/rp_filter", "0"), ("net/ipv4/conf/default/rp_filter", "0")];
    if is_node {
        settings.push(("net/ipv4/ip_forward", "1"));
    }
    // A kernel without IPv6 has none of these sysctls.
    if Path::new("/proc/sys/net/ipv6").exists() {
        settings.extend([
            ("net/ipv6/conf/all/accept_dad", "0"),
            ("net/ipv6/conf/default/accept_dad", "0"),
            ("net/ipv6/conf/default/dad_transmits", "0"),
        ]);
        if is_node {
            settings.push(("net/ipv6/conf/all/forwarding", "1"));
        }
    }
    for (name, value) in settings {
        let path = Path::new("/proc/sys").join(name);
        let written: io::Result<()> = namespace.within(|| std::fs::write(&path, value));
        written.map_err(|source| NetworkError::Setting { path, source })?;
    }
    Ok(())
}
