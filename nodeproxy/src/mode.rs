//! The proxy's modes.

/// The mode of kube-proxy whose behaviour the rules reproduce. Traffic that works with kube-proxy must work in the same mode here.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// Blocks what mode `iptables` blocks, and also the unused ports of cluster IPs and the unallocated addresses of the ServiceCIDRs.
    #[default]
    Nftables,
    /// Blocks only ports that belong to a Service.
    Iptables,
    /// Blocks what mode `iptables` blocks, and also the unused ports of cluster IPs. On a node without an endpoint, a `Local` traffic
    /// policy uses the endpoints of other nodes.
    Ipvs,
}
