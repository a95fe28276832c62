//! The messages to and from the thread that handles packets.
//!
//! The *holder* of an address is the node that announces it. In a *planned move*, a running holder hands the address over to another node.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use nix::sys::socket::LinkAddr;

use crate::plan::candidates::Eligibility;
use crate::plan::interfaces::Interface;
use crate::plan::model::{ElectionResult, Families, ForwardingRule, Membership, NodeId};
use crate::plan::rank::ProxyState;

/// A message to the thread.
#[derive(Debug)]
pub(crate) enum Input {
    /// The addresses whose eligible nodes have changed. `None` removes the address. The first message of this kind lists all addresses.
    Addresses(Vec<(IpAddr, Option<Eligibility>)>),
    /// All Ethernet interfaces, each with the address to which its packet socket is bound.
    Interfaces(Vec<(Interface, LinkAddr)>),
    /// Whether the caches may be outdated.
    Stale(bool),
    /// All Nodes of the cluster.
    Nodes(BTreeSet<NodeId>),
    Proxy(ProxyState),
    /// The wait that [`Report::NewEndpoints`] started for this address is over.
    EndpointsServed(IpAddr),
    /// The IP families in which this node can forward packets to other nodes.
    CanForward(Families),
    /// The forwarding rules that are now installed in the kernel.
    Installed(Vec<ForwardingRule>),
    /// `sent` has the IP families in which this node has forwarded packets since the last `Traffic` message. `arrivals` has the IP families
    /// in which a forwarded packet has ever arrived at this node.
    Traffic {
        sent: Families,
        arrivals: Families,
    },
    /// The request to hand over all addresses and exit.
    Leave,
}

/// A message from the thread. The thread does not log, because it would block if the pipe for the log output were full.
#[derive(Debug)]
pub(crate) enum Report {
    ElectionResults(Vec<(IpAddr, ElectionResult)>),
    Membership(Membership),
    /// Where this node forwards established connections. Each pair is an address and one of its previous holders.
    Forwarding(BTreeSet<(IpAddr, NodeId)>),
    /// This node has new local endpoints for the address. A planned move to this node must wait until the proxy reports those endpoints on
    /// these health check node ports.
    NewEndpoints(IpAddr, Vec<SocketAddr>),
    /// An interface is partly or completely unusable.
    Failure {
        interface: String,
        error: std::io::Error,
    },
}
