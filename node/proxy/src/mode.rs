//! The proxy's mode.

/// The mode of kube-proxy whose behaviour the rules reproduce. Traffic that works in a mode of kube-proxy must also work
/// in the same mode of this proxy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    /// Blocks what mode `iptables` blocks, and also the unused ports of cluster IPs and the unallocated addresses of the ServiceCIDRs.
    #[default]
    Nftables,
    /// Blocks only ports that belong to a Service.
    Iptables,
    /// Blocks what mode `iptables` blocks, and also the unused ports of cluster IPs. A `Local` traffic policy applies to all clients,
    /// but if the Service has no endpoint on this node, its traffic goes to the endpoints of other nodes.
    Ipvs,
}

impl Mode {
    /// The mode's name in `--proxy-mode`, which is also the name of its section in the configuration file.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Nftables => "nftables",
            Self::Iptables => "iptables",
            Self::Ipvs => "ipvs",
        }
    }
}
