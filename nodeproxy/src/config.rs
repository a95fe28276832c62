//! What a person can choose about the rules of a node. Pure; where the choices come from is [`crate::config_file`] and the flags.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use service_api::address::Family;

use crate::track::NodeInfo;

/// How rules reach the kernel.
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
    /// The name in flags and on `/proxyMode`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Nftables => "nftables",
            Self::Iptables => "iptables",
        }
    }
}

/// How traffic of this node's pods is known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum LocalTraffic {
    /// It is not.
    #[default]
    Unknown,
    /// By its source: one of the cluster's pod networks.
    ClusterCidrs(Vec<IpNet>),
    /// By its source: the node's own pod network.
    NodeCidr,
    /// By the bridge it comes from.
    Bridge(String),
    /// By how the names of the interfaces begin that it comes from.
    InterfacePrefix(String),
}

/// Which addresses of the node take node port traffic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum NodePortAddresses {
    /// The primary ones of the Node object. If it lists only one IP family, all addresses of the other family, as in kube-proxy.
    #[default]
    Primary,
    /// All of them but loopback.
    All,
    /// Those in these networks.
    In(Vec<IpNet>),
}

/// What a person can choose about the rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleSettings {
    /// Rewrites the source of all traffic to cluster IPs.
    pub masquerade_all: bool,
    /// The mark of packets whose source is to be rewritten: one bit.
    pub mark: u32,
    /// How traffic of this node's pods is known.
    pub local_traffic: LocalTraffic,
    /// Which addresses take node port traffic.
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
    /// The planner serves node ports on 127.0.0.1, and guards that address, if a loopback range is listed. Adds or removes
    /// such a range without affecting other addresses.
    pub(crate) fn set_localhost_node_ports(&mut self, enabled: bool) {
        let mut nets = match &self.node_port_addresses {
            NodePortAddresses::Primary => return,
            NodePortAddresses::All => Vec::new(),
            NodePortAddresses::In(nets) => nets.clone(),
        };
        // IPv4 always gets a range, matching everything or nothing, because having none means everything.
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
    /// The Node object's side of it.
    pub info: NodeInfo,
    /// Addresses of the machine's interfaces; only needed where node ports are chosen by network.
    pub interfaces: Vec<IpAddr>,
}

impl NodeView {
    /// The addresses of a family that take node port traffic; none means that all local ones do.
    pub fn node_port_ips(&self, settings: &RuleSettings, family: Family) -> Option<Vec<IpAddr>> {
        match &settings.node_port_addresses {
            NodePortAddresses::All => None,
            // kube-proxy would open all addresses, also those of a Node that is still registering.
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

    /// The networks of this node's pods in a family, where they are known by their source.
    pub fn pod_nets(&self, settings: &RuleSettings, family: Family) -> Vec<IpNet> {
        let nets = match &settings.local_traffic {
            LocalTraffic::ClusterCidrs(nets) => nets,
            LocalTraffic::NodeCidr => &self.info.pod_cidrs,
            _ => return Vec::new(),
        };
        nets.iter().copied().filter(|net| Family::of(net.addr()) == family).collect()
    }
}
