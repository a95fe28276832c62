//! The messages that announcers exchange, and the inputs and results of the election.
//!
//! The election chooses the *holder* of each address, which is the process that answers ARP or NDP for it. A node's *rank* says how well
//! the node can serve an address.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use xxhash_rust::xxh3::xxh3_64;

use super::rank::{Health, Placement, Rank};
use super::timers::Millis;

/// The index of a network interface.
pub(crate) type LinkId = u32;

/// Identifies the announcers that take part in the same election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClusterId(pub(crate) u64);

/// The hash of a node's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeId(pub(crate) u64);

impl NodeId {
    pub fn of(name: &str) -> Self {
        Self(xxh3_64(name.as_bytes()))
    }
}

/// Identifies one announcer process. A node runs two processes during an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProcessId {
    pub(crate) node: NodeId,
    pub(crate) instance: u32,
}

/// An Ethernet address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mac(pub(crate) [u8; 6]);

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

/// The addresses of another announcer's interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Neighbour {
    pub(crate) mac: Mac,
    /// The unspecified address if the interface has no IPv4 address.
    pub(crate) ipv4: Ipv4Addr,
    /// The unspecified address if the interface has no IPv6 address.
    pub(crate) ipv6: Ipv6Addr,
}

impl Neighbour {
    /// Returns the neighbour's own address in the IP family of `address`.
    pub(crate) fn next_hop(self, address: IpAddr) -> Option<IpAddr> {
        let own: IpAddr = if address.is_ipv4() { self.ipv4.into() } else { self.ipv6.into() };
        (!own.is_unspecified()).then_some(own)
    }
}

/// A rule for packets to `address` that arrive on `link`. It says where this node sends such a packet if the packet's connection is
/// unknown. A rule without any target only keeps packets from looping.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ForwardingRule {
    pub(crate) address: IpAddr,
    pub(crate) link: LinkId,
    /// On the holder: the previous holders that are tried in turn, each with the IP address of its interface.
    pub(crate) previous: Vec<(NodeId, IpAddr)>,
    /// On a previous holder: the MAC and IP address of the current holder, to which packets are sent back.
    pub(crate) holder: Option<(Mac, IpAddr)>,
    /// On the holder: the links to which the kernel must not route an untranslated packet, because the network would bring it back.
    pub(crate) closed_links: BTreeSet<LinkId>,
}

impl ForwardingRule {
    /// The largest number of previous holders. It is limited because a packet's TTL records which of them have seen the packet.
    pub(crate) const MAX_PREVIOUS: usize = 6;

    pub(crate) const fn without_targets(address: IpAddr, link: LinkId) -> Self {
        Self { address, link, previous: Vec::new(), holder: None, closed_links: BTreeSet::new() }
    }
}

/// A set of IP families.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Families {
    pub(crate) ipv4: bool,
    pub(crate) ipv6: bool,
}

impl Families {
    pub(crate) const fn includes(self, address: IpAddr) -> bool {
        if address.is_ipv4() { self.ipv4 } else { self.ipv6 }
    }
}

/// A process that answers for an address. If there are two holders, the holder that compares greater keeps the address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Holder {
    /// A number that increases with each move of the address. It is 0 if the holder may be cut off, because it took the address without
    /// receiving a frame from another node or a gateway.
    pub(crate) term: u32,
    pub(crate) process: ProcessId,
}

/// Whether a holder wants to keep an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Intent {
    Keep,
    /// The holder is shutting down or is no longer a candidate, so any candidate should take over.
    Release,
}

/// What a process reports about an address in its heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Claim {
    Holds {
        term: u32,
        intent: Intent,
        rank: Rank,
    },
    /// A host that is not an announcer answers for the address.
    Conflict(Mac),
}

/// A node or host that had an address before the current holder did. The holder lists its predecessors, so that later holders know them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Predecessor {
    /// A previous holder, which may still have connections.
    Node(NodeId),
    /// Another host, which gets the address back when it returns.
    Host(Mac),
}

/// The lifecycle stage of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The caches are not synced yet, or the process is still only listening to its peers.
    Starting,
    Running,
    Leaving,
}

/// The message that a process sends periodically to show that it is alive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Heartbeat {
    pub(crate) sender: ProcessId,
    pub(crate) stage: Stage,
    pub(crate) health: Health,
    /// The IP families in which the sender forwards and returns packets.
    pub(crate) can_forward: Families,
    /// The families in which a forwarded packet has ever reached the sender.
    pub(crate) arrivals: Families,
    /// How long the sender counts as alive.
    pub(crate) lifetime: Millis,
    /// The receivers should reply with their claims.
    pub(crate) wants_reply: bool,
    /// The sender has just lost an address to a second holder, so neighbours may have cached the MAC address of the wrong holder.
    pub(crate) has_yielded: bool,
    /// A counter that changes whenever the sender's claims change.
    pub(crate) generation: u32,
    pub(crate) page: Option<ClaimPage>,
}

/// The part of a process's claims that fits into one frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClaimPage {
    pub(crate) index: u16,
    pub(crate) count: u16,
    pub(crate) claims: Vec<(IpAddr, Claim)>,
    pub(crate) predecessors: Vec<(IpAddr, Predecessor)>,
}

impl ClaimPage {
    /// With IPv6 addresses, this many claims or predecessors make a packet of less than 1,280 bytes.
    pub(crate) const CAPACITY: usize = 40;
}

/// A node that may announce an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    pub node: NodeId,
    pub placement: Placement,
}

/// A host that answers for an address without being one of this cluster's announcers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Host {
    pub(crate) mac: Mac,
    /// The node whose interface has this MAC address.
    pub(crate) node: Option<NodeId>,
}

/// Why the holder of an address may be unable to serve it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caveat {
    /// The gateway used to answer on the link, and now nothing arrives there.
    ReceivesNothing,
    /// The node's Service proxy fails its health check.
    UnhealthyProxy,
    /// For IPv6, the interface has no usable link-local address. For IPv4, it has no address, so `rp_filter` drops the clients' packets.
    UnusableLink,
    /// The holder has no interface in the address's subnet, and uses the interface of its default route.
    DefaultRouteOnly,
    /// The interface was chosen only because it has a direct route to the address. If that route covers a large subnet, it might
    /// not lead to the clients.
    DirectRouteOnly,
    /// The address is the broadcast address of the link's subnet.
    BroadcastAddress,
}

/// The result of the election of an address, as one process sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ElectionResult {
    Electing,
    /// This process answers for the address. `rival` is another host that answers too.
    Held {
        interfaces: Vec<String>,
        rival: Option<Host>,
        caveat: Option<Caveat>,
        /// Whether there may be a better holder whose heartbeats do not reach this process.
        is_doubtful: bool,
    },
    /// This process held the address, and is exiting without a successor.
    Abandoned,
    /// Another node answers for the address. The second field is set if that node's interface might not reach the clients.
    HeldBy(NodeId, Option<Caveat>),
    /// No announcer answers for the address, but the address is configured on an interface of this node. The field is the name of that
    /// interface.
    Configured(String),
    /// Another host answers for the address, so no announcer answers for it.
    Conflict(Host),
    /// No host answers for the address. `has_candidate` is true if an announcer runs on one of the candidates.
    Vacant {
        has_candidate: bool,
    },
}

/// What one process knows about its peers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Membership {
    /// Whether the process has listened for long enough to take addresses, and is not shutting down.
    pub(crate) has_joined: bool,
    /// The number of other nodes whose heartbeats arrive.
    pub(crate) peers: usize,
    /// The number of nodes that answer the process's probes although their heartbeats do not arrive.
    pub(crate) blocked_peers: usize,
    /// Whether the process has a link on which heartbeats could arrive.
    pub(crate) has_link: bool,
    /// Whether the process writes the conditions of the Services that have no holder.
    pub(crate) is_reporter: bool,
}
