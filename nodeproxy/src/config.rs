//! The user's settings for the rules of a node. This module does no I/O: the values come from [`crate::config_file`] and the flags.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use service_api::address::Family;

pub use crate::mode::Mode;
use crate::track::NodeInfo;

/// The back end that programs the kernel.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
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
}

impl Default for RuleSettings {
    fn default() -> Self {
        Self {
            masquerade_all: false,
            mark: 1 << 14,
            local_traffic: LocalTraffic::default(),
            node_port_addresses: NodePortAddresses::default(),
        }
    }
}

impl RuleSettings {
    /// Adds a loopback range to the node port addresses, or removes it, without affecting other addresses. If such a range is listed, the
    /// planner serves node ports on 127.0.0.1 and adds the rule that protects that address from other hosts.
    pub(crate) fn set_localhost_node_ports(&mut self, enabled: bool) {
        let mut nets = match &self.node_port_addresses {
            NodePortAddresses::Primary => return,
            NodePortAddresses::All => Vec::new(),
            NodePortAddresses::In(nets) => nets.clone(),
        };
        // A list without an IPv4 range selects every IPv4 address, so adding or removing the loopback range could change which other
        // addresses are selected. To prevent this, an explicit IPv4 range is always added:
        // - 0.0.0.0/32 (no address) if the list had an IPv4 range;
        // - 0.0.0.0/0 (every address) otherwise.
        let prefix = if nets.iter().any(|net| net.addr().is_ipv4()) { 32 } else { 0 };
        nets.retain(|net| !is_localhost(net));
        nets.push(Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, prefix).into());
        nets.extend(enabled.then(|| IpNet::V4(Ipv4Addr::LOCALHOST.into())));
        self.node_port_addresses = NodePortAddresses::In(nets);
    }
}

fn is_localhost(net: &IpNet) -> bool {
    net.addr().is_ipv4() && net.addr().is_loopback()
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
    pub fn node_port_ips(&self, settings: &RuleSettings, family: Family) -> Option<Vec<IpAddr>> {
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
                if of_family.iter().any(|net| is_localhost(net)) {
                    ips.push(Ipv4Addr::LOCALHOST.into());
                }
                ips.sort_unstable();
                ips.dedup();
                Some(ips)
            }
        }
    }

    /// Returns the pod CIDRs of a family. The result is empty unless pod traffic is recognized by its source address.
    pub fn pod_nets(&self, settings: &RuleSettings, family: Family) -> Vec<IpNet> {
        let nets = match &settings.local_traffic {
            LocalTraffic::ClusterCidrs(nets) => nets,
            LocalTraffic::NodeCidr => &self.info.pod_cidrs,
            _ => return Vec::new(),
        };
        nets.iter().copied().filter(|net| Family::of(net.addr()) == family).collect()
    }
}
