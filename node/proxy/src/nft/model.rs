//! An nftables table as data: chains of rules, and sets and maps with their elements. Nothing here accesses the kernel.
//!
//! The model can express only what the proxy's table needs. A rule is a sequence of statements, each of which either continues to the next
//! statement or decides the packet's fate.

use std::net::IpAddr;

use ipnet::IpNet;
use service_api::address::Family;

use crate::{
    endpoint::{EndpointAddress, Protocol},
    names::Name,
};

/// Selects the source or the destination address of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Side {
    /// The source address.
    Source,
    /// The destination address.
    Destination,
}

impl Side {
    /// `saddr` or `daddr`.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Source => "saddr",
            Self::Destination => "daddr",
        }
    }
}

/// A part of a rule. The variants form three groups:
///
/// - A match tests the packet. If the test fails, the rest of the rule is skipped.
/// - An action changes the packet or a set, and then the rule continues.
/// - The remaining statements decide what happens to the packet.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Statement {
    /// Matches the first packet of a connection.
    ConnectionIsNew,
    /// Matches a connection whose destination was rewritten by DNAT.
    ConnectionIsRewritten,
    /// Matches a packet of this protocol.
    ProtocolIs(Protocol),
    /// Matches if an address is in one of the networks or, if negated, in none of them.
    AddressIn {
        /// The address to test.
        side: Side,
        /// Whether the address must be in none of the networks.
        negated: bool,
        /// The networks; at least one.
        nets: Vec<IpNet>,
    },
    /// Matches if an address is an element of a set.
    AddressInSet {
        /// The address to test.
        side: Side,
        /// The set.
        set: Name,
    },
    /// Matches if an address belongs to this machine.
    AddressIsLocal(Side),
    /// Matches the interface on which the packet arrived.
    Interface {
        /// Whether the packet must not have arrived on this interface.
        negated: bool,
        /// The name of the interface.
        name: String,
        /// Whether `name` is only a prefix.
        prefix: bool,
    },
    /// Matches if the packet's mark has one of these bits.
    Marked(u32),
    /// Matches if the source, destination, protocol and port together are an element of a set.
    ConnectionInSet(Name),

    /// Sets bits of the mark.
    Mark(u32),
    /// Flips bits of the mark.
    FlipMark(u32),
    /// Adds the source address to a set, or refreshes its timeout there.
    Remember(Name),

    /// Looks up the destination, protocol and port in a verdict map. Continues if the map has no such element.
    ByAddress(Name),
    /// Looks up the protocol and port in a verdict map. Continues if the map has no such element.
    ByPort(Name),
    /// Rewrites the destination to one of these endpoints, chosen at random.
    SendToOneOf(Vec<EndpointAddress>),
    /// Goes to one of these chains, chosen at random.
    GotoOneOf(Vec<Name>),
    /// Rewrites the destination.
    SendTo(EndpointAddress),
    /// Rewrites the source to the address of the outgoing interface, with a random port.
    Masquerade,
    /// Redirects an ICMP echo request to the node. Any other packet does not match.
    RedirectPing,
    /// Rejects the packet with an error reply.
    Reject,
    /// Drops the packet silently.
    Drop,
    /// Jumps to another chain, and returns if that chain reaches no verdict.
    Jump(Name),
    /// Continues in another chain without returning.
    Goto(Name),
}

/// A rule.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Rule {
    /// The statements, in order.
    pub(crate) statements: Vec<Statement>,
    /// The comment that explains the rule.
    pub(crate) comment: Option<&'static str>,
}

impl Rule {
    /// Creates a rule with these statements.
    pub(crate) fn new(statements: impl Into<Vec<Statement>>) -> Self {
        Self { statements: statements.into(), comment: None }
    }

    /// Adds a comment to the rule.
    #[must_use]
    pub(crate) const fn with_comment(mut self, comment: &'static str) -> Self {
        self.comment = Some(comment);
        self
    }
}

/// The type, hook and priority of a base chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Base {
    /// The chain's type.
    pub(crate) kind: BaseKind,
    /// The netfilter hook to which the chain is attached.
    pub(crate) hook: Hook,
    /// The order among the chains of the hook. Lower values run first.
    pub(crate) priority: i32,
}

/// The type of a base chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum BaseKind {
    /// Accepts, drops or rejects packets.
    Filter,
    /// Rewrites the addresses of a connection's first packet.
    Nat,
}

/// The netfilter hook of a base chain. The numbers are the kernel's (`enum nf_inet_hooks`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Hook {
    /// All incoming packets.
    Prerouting = 0,
    /// Incoming packets for this machine.
    Input = 1,
    /// Incoming packets that are routed to other hosts.
    Forward = 2,
    /// Packets that this machine sends.
    Output = 3,
    /// All outgoing packets.
    Postrouting = 4,
}

/// The priority of destination NAT (`NF_IP_PRI_NAT_DST`).
pub(crate) const PRIORITY_DSTNAT: i32 = -100;
/// The priority of filters (`NF_IP_PRI_FILTER`).
pub(crate) const PRIORITY_FILTER: i32 = 0;
/// The priority of source NAT (`NF_IP_PRI_NAT_SRC`).
pub(crate) const PRIORITY_SRCNAT: i32 = 100;

/// When a table's NAT rules run, relative to the NAT rules of other programs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum NatOrder {
    /// At the priorities of iptables, like kube-proxy's mode `nftables`. At equal priority, the kernel runs the newer chain first.
    #[default]
    Standard,
    /// Just before iptables. Network plugins expect their iptables rules to run after the Service rules, as with kube-proxy.
    BeforeIptables,
}

/// A chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    /// The chain's name.
    pub(crate) name: Name,
    /// The comment that explains the chain.
    pub(crate) comment: Option<&'static str>,
    /// The hook of a base chain, or `None` for a chain that is reached only from other chains.
    pub(crate) base: Option<Base>,
    /// The rules, in order.
    pub(crate) rules: Vec<Rule>,
}

impl Chain {
    /// Creates a regular chain, which is reached only from other chains.
    pub(crate) fn new(name: impl Into<Name>, rules: impl Into<Vec<Rule>>) -> Self {
        Self { name: name.into(), comment: None, base: None, rules: rules.into() }
    }
}

/// The sets and maps that have a fixed name. They always exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Container {
    /// Active cluster IPs.
    ClusterIps,
    /// Addresses of the node that accept node port traffic.
    NodePortIps,
    /// Connections from an endpoint on this node to itself.
    HairpinConnections,
    /// Traffic to addresses of Services.
    ServiceIps,
    /// Traffic to node ports.
    ServiceNodePorts,
    /// Addresses and ports of Services without endpoints.
    NoEndpointServices,
    /// Node ports of Services without endpoints.
    NoEndpointNodePorts,
    /// Addresses and ports that are restricted by `loadBalancerSourceRanges`.
    FirewallIps,
}

/// The fields of a container's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum KeyShape {
    /// An address.
    Address,
    /// An address, a protocol and a port.
    AddressAndPort,
    /// A protocol and a port.
    Port,
    /// Two addresses, a protocol and a port.
    Connection,
}

impl Container {
    /// All containers, in the order in which they are created.
    pub(crate) const ALL: [Self; 8] = [
        Self::HairpinConnections,
        Self::ClusterIps,
        Self::NodePortIps,
        Self::NoEndpointServices,
        Self::NoEndpointNodePorts,
        Self::FirewallIps,
        Self::ServiceIps,
        Self::ServiceNodePorts,
    ];

    /// The container's name in nftables.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::ClusterIps => "cluster-ips",
            Self::NodePortIps => "nodeport-ips",
            Self::HairpinConnections => "hairpin-connections",
            Self::ServiceIps => "service-ips",
            Self::ServiceNodePorts => "service-nodeports",
            Self::NoEndpointServices => "no-endpoint-services",
            Self::NoEndpointNodePorts => "no-endpoint-nodeports",
            Self::FirewallIps => "firewall-ips",
        }
    }

    /// Returns the container with this name.
    pub(crate) fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|container| container.name() == name)
    }

    /// The container's comment in nftables.
    pub(crate) const fn comment(self) -> &'static str {
        match self {
            Self::ClusterIps => "Active ClusterIPs",
            Self::NodePortIps => "IPs that accept NodePort traffic",
            Self::HairpinConnections => "service hairpin connections",
            Self::ServiceIps => "ClusterIP, ExternalIP and LoadBalancer IP traffic",
            Self::ServiceNodePorts => "NodePort traffic",
            Self::NoEndpointServices => "vmap to drop or reject packets to services with no endpoints",
            Self::NoEndpointNodePorts => {
                "vmap to drop or reject packets to service nodeports with no endpoints"
            }
            Self::FirewallIps => "destinations that are subject to LoadBalancerSourceRanges",
        }
    }

    /// The fields of the container's keys.
    pub(crate) const fn shape(self) -> KeyShape {
        match self {
            Self::ClusterIps | Self::NodePortIps => KeyShape::Address,
            Self::HairpinConnections => KeyShape::Connection,
            Self::ServiceIps | Self::NoEndpointServices | Self::FirewallIps => KeyShape::AddressAndPort,
            Self::ServiceNodePorts | Self::NoEndpointNodePorts => KeyShape::Port,
        }
    }

    /// Whether the container is a verdict map rather than a set.
    pub(crate) const fn is_map(self) -> bool {
        matches!(
            self,
            Self::ServiceIps
                | Self::ServiceNodePorts
                | Self::NoEndpointServices
                | Self::NoEndpointNodePorts
                | Self::FirewallIps
        )
    }
}

/// The key of an element.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Key {
    /// An address.
    Address(IpAddr),
    /// An address, a protocol and a port.
    AddressAndPort(IpAddr, Protocol, u16),
    /// A protocol and a port.
    Port(Protocol, u16),
    /// An address that is both the source and the destination, followed by a protocol and a port.
    Connection(IpAddr, Protocol, u16),
}

/// The verdict of a map element.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Verdict {
    /// Drops the packet silently.
    Drop,
    /// Continues in a chain without returning.
    Goto(Name),
}

/// An element of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Element {
    /// The set or map that holds the element.
    pub(crate) container: Container,
    /// The element's key.
    pub(crate) key: Key,
    /// The verdict, if the container is a map.
    pub(crate) verdict: Option<Verdict>,
    /// The element's comment.
    pub(crate) comment: Option<Name>,
}

/// A set that records clients for session affinity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AffinitySet {
    /// The set's name.
    pub(crate) name: Name,
    /// How long a client stays in the set, in seconds.
    pub(crate) timeout: u32,
    /// Whether the set serves a whole Service port, and records each client with the ID of its endpoint. Otherwise it serves one endpoint.
    pub(crate) has_ids: bool,
}

/// A part of a table: either the part for one Service, or the base that all Services share.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Fragment {
    /// Chains.
    pub(crate) chains: Vec<Chain>,
    /// Session affinity sets.
    pub(crate) affinity: Vec<AffinitySet>,
    /// Elements of the containers.
    pub(crate) elements: Vec<Element>,
}

/// Returns the keyword of a family in rules: `ip` or `ip6`.
pub(crate) const fn family_word(family: Family) -> &'static str {
    match family {
        Family::V4 => "ip",
        Family::V6 => "ip6",
    }
}
