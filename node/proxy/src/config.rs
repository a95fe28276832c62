//! The user's settings for the rules of a node. This module does no I/O: the values come from [`crate::config_file`] and the flags.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use service_api::address::Family;

pub use crate::mode::Mode;
use crate::track::NodeInfo;

/// The back end that programs the kernel.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Backend {
    /// nftables, over netlink.
    #[default]
    Nftables,
    /// `iptables-restore`.
    Iptables,
}

impl Backend {
    /// Returns the back end's name, as used in flags and in the response of `/proxyMode`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Nftables => "nftables",
            Self::Iptables => "iptables",
        }
    }
}

/// How the proxy recognizes traffic from this node's pods.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum LocalTraffic {
    /// Pod traffic is not recognized.
    #[default]
    Unknown,
    /// By a source address in one of the cluster's pod CIDRs.
    ClusterCidrs(Vec<IpNet>),
    /// By a source address in the node's own pod CIDR.
    NodeCidr,
    /// By the name of the bridge on which the traffic arrives.
    Bridge(String),
    /// By the name prefix of the interface on which the traffic arrives.
    InterfacePrefix(String),
}

/// The addresses of the node that accept node port traffic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum NodePortAddresses {
    /// The primary addresses of the Node. If the Node lists only one IP family, all addresses of the other family are used, as in
    /// kube-proxy.
    #[default]
    Primary,
    /// All addresses except loopback.
    All,
    /// The addresses in these CIDRs.
    In(Vec<IpNet>),
}

/// The user's settings for the rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleSettings {
    /// Whether to masquerade all traffic to cluster IPs.
    pub masquerade_all: bool,
    /// The mark of the packets to masquerade. It has a single bit set.
    pub mark: u32,
    /// How the proxy recognizes traffic from this node's pods.
    pub local_traffic: LocalTraffic,
    /// The addresses that accept node port traffic.
    pub node_port_addresses: NodePortAddresses,
    /// Whether 127.0.0.1 accepts it too. The rules then protect that address from other hosts.
    pub localhost_node_ports: bool,
}

impl Default for RuleSettings {
    fn default() -> Self {
        Self {
            masquerade_all: false,
            mark: 1 << 14,
            local_traffic: LocalTraffic::default(),
            node_port_addresses: NodePortAddresses::default(),
            localhost_node_ports: false,
        }
    }
}

/// The node as the planner sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeView {
    /// The information from the Node object.
    pub info: NodeInfo,
    /// The addresses of the machine's interfaces. They are needed only if node port addresses are selected by CIDR.
    pub interfaces: Vec<IpAddr>,
}

impl NodeView {
    /// Returns the addresses of a family that accept node port traffic. `None` means that all local addresses accept it.
    pub(crate) fn node_port_ips(&self, settings: &RuleSettings, family: Family) -> Option<Vec<IpAddr>> {
        match &settings.node_port_addresses {
            NodePortAddresses::All => None,
            // A Node that is still registering has no addresses. This proxy then opens no node ports, whereas kube-proxy would open them on
            // all addresses.
            NodePortAddresses::Primary if self.info.addresses.is_empty() => Some(Vec::new()),
            NodePortAddresses::Primary => self.info.primary(family).map(|ip| vec![ip]),
            NodePortAddresses::In(nets) => {
                let of_family: Vec<_> = nets.iter().filter(|net| Family::of(net.addr()) == family).collect();
                // As in kube-proxy, a family without a range is unrestricted.
                if of_family.is_empty() || of_family.iter().any(|net| net.prefix_len() == 0) {
                    return None;
                }
                let mut ips: Vec<IpAddr> = self
                    .interfaces
                    .iter()
                    .copied()
                    .filter(|ip| !ip.is_loopback() && of_family.iter().any(|net| net.contains(ip)))
                    .collect();
                if family == Family::V4 && settings.localhost_node_ports {
                    ips.push(Ipv4Addr::LOCALHOST.into());
                }
                ips.sort_unstable();
                ips.dedup();
                Some(ips)
            }
        }
    }

    /// Returns the pod CIDRs of a family. The result is empty unless pod traffic is recognized by its source address.
    pub(crate) fn pod_nets(&self, settings: &RuleSettings, family: Family) -> Vec<IpNet> {
        let nets = match &settings.local_traffic {
            LocalTraffic::ClusterCidrs(nets) => nets,
            LocalTraffic::NodeCidr => &self.info.pod_cidrs,
            _ => return Vec::new(),
        };
        nets.iter().copied().filter(|net| Family::of(net.addr()) == family).collect()
    }
}
