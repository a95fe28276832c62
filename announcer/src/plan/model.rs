//! The messages that announcers exchange, and the inputs and results of the election.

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
pub(crate) struct NodeId(pub(crate) u64);

impl NodeId {
    pub(crate) fn of(name: &str) -> Self {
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
    /// The unspecified address if the interface has no IPv6 address, or if the announcer is of release 0.2.
    pub(crate) ipv6: Ipv6Addr,
}

impl Neighbour {
    /// Returns the neighbour's own address in the IP family of `address`.
    pub(crate) fn next_hop(self, address: IpAddr) -> Option<IpAddr> {
        let own: IpAddr = if address.is_ipv4() { self.ipv4.into() } else { self.ipv6.into() };
        (!own.is_unspecified()).then_some(own)
    }
}

/// A forwarding rule. It says where this node sends a packet for `address` that arrives on `link` and belongs to no connection that this
/// node knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Forward {
    pub(crate) address: IpAddr,
    pub(crate) link: LinkId,
    /// On the holder: the previous holders that are tried in turn, each with its own address.
    pub(crate) previous: Vec<(NodeId, IpAddr)>,
    /// On a previous holder: the holder's own addresses.
    pub(crate) holder: Option<(Mac, IpAddr)>,
}

impl Forward {
    /// The number of previous holders that a packet's TTL can encode.
    pub(crate) const MAX_PREVIOUS: usize = 6;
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
    /// A number that increases with each move of the address. It is 0 if the holder heard no other node and no gateway when it took the
    /// address, which means that the holder may be cut off.
    pub(crate) term: u32,
    pub(crate) process: ProcessId,
}

/// Whether a holder wants to keep an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Intent {
    Keep,
    /// The holder is cordoned, cut off or without a proxy, and offers the address to other nodes. Only announcers of release 0.2, which
    /// have no ranks, act on this offer.
    Offer,
    /// The holder is shutting down or is no longer a candidate, so any candidate should take over.
    Release,
}

/// What a process reports about an address in its heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Claim {
    Holds {
        term: u32,
        intent: Intent,
        /// `None` from an announcer of release 0.2.
        rank: Option<Rank>,
    },
    /// A host that is not an announcer answers for the address.
    Conflict(Mac),
}

/// A node or host that had an address before its holder. The holder lists its predecessors, so that its successors know them too.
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

/// The periodic message that shows that a process is alive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Heartbeat {
    pub(crate) sender: ProcessId,
    pub(crate) stage: Stage,
    /// `None` from an announcer of release 0.2.
    pub(crate) health: Option<Health>,
    /// The IP families in which the sender forwards and returns packets. Releases before 0.4 report no family.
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
    pub(crate) page: Option<Page>,
}

/// The part of a process's claims that fits into one frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Page {
    pub(crate) index: u16,
    pub(crate) count: u16,
    pub(crate) claims: Vec<(IpAddr, Claim)>,
    pub(crate) predecessors: Vec<(IpAddr, Predecessor)>,
}

impl Page {
    /// With IPv6 addresses, this many claims or predecessors make a packet of less than 1,280 bytes.
    pub(crate) const CAPACITY: usize = 40;
}

/// A node that may announce an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) node: NodeId,
    pub(crate) placement: Placement,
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
    Reception,
    Proxy,
    /// The holder has no interface in the address's subnet, and uses the interface of its default route.
    Subnet,
    /// The interface was chosen only because it has a direct route to the address. A broad route may not lead to the clients.
    RoutedSubnet,
    /// The address is the broadcast address of the link's subnet.
    HostAddress,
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
        /// Whether a better holder may exist that this process cannot hear.
        is_doubtful: bool,
    },
    /// This process held the address, and is exiting without a successor.
    Abandoned,
    /// Another node answers for the address. The second field is set if that node's interface may not lead to the clients.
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
    /// The number of other nodes that the process hears.
    pub(crate) peers: usize,
    /// The number of nodes that answer the process's probes although their heartbeats do not arrive.
    pub(crate) blocked_peers: usize,
    /// Whether the process has a link on which it could hear other nodes.
    pub(crate) has_link: bool,
    /// Whether the process writes the conditions of the Services that have no holder.
    pub(crate) is_reporter: bool,
}
