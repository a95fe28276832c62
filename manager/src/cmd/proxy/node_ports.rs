//! Parses `nodePortAddresses`, which is any mixture of CIDRs and keywords.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use service_proxy::config::NodePortAddresses;

use super::fields::items;

#[derive(Debug)]
pub(super) struct NodePorts {
    pub(super) addresses: NodePortAddresses,
    /// Whether `primary` was listed together with other entries.
    pub(super) with_primary: bool,
}

impl NodePorts {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let has_only = |keyword| items(text).all(|item| item == keyword);
        // An empty list is invalid.
        items(text).next()?;
        if has_only("primary") || has_only("all") {
            let addresses = if has_only("all") { NodePortAddresses::All } else { NodePortAddresses::Primary };
            return Some(Self { addresses, with_primary: false });
        }
        let (mut nets, mut with_primary) = (Vec::new(), false);
        for item in items(text) {
            match item {
                "primary" => with_primary = true,
                "all" => nets.extend([IpNet::V4(Ipv4Net::default()), IpNet::V6(Ipv6Net::default())]),
                "localhost" => nets.extend([
                    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::LOCALHOST, 8).trunc()),
                    IpNet::V6(Ipv6Addr::LOCALHOST.into()),
                ]),
                _ => nets.push(item.parse::<IpNet>().ok()?.trunc()),
            }
        }
        Some(Self { addresses: NodePortAddresses::In(nets), with_primary })
    }

    /// Whether node ports are served on 127.0.0.1. If the list has no entry for an IP family, all addresses of that family serve node
    /// ports.
    pub(super) fn covers_localhost(&self) -> bool {
        match &self.addresses {
            NodePortAddresses::Primary => false,
            NodePortAddresses::All => true,
            NodePortAddresses::In(nets) => {
                (!self.with_primary && nets.iter().all(|net| net.addr().is_ipv6()))
                    || nets.iter().any(|net| net.contains(&IpAddr::V4(Ipv4Addr::LOCALHOST)))
            }
        }
    }

    /// Whether an entry explicitly names a loopback address of either family. A wider range that merely contains loopback does not count.
    pub(super) fn names_loopback(&self) -> bool {
        matches!(&self.addresses, NodePortAddresses::In(nets) if nets.iter().any(|net| net.addr().is_loopback()))
    }
}
