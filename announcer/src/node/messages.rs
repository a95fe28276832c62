//! The messages to and from the thread that handles packets.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use nix::sys::socket::LinkAddr;

use crate::plan::candidates::Eligible;
use crate::plan::interfaces::Interface;
use crate::plan::model::{ElectionResult, Families, Forward, Membership, NodeId};
use crate::plan::rank::ProxyState;

/// A message to the thread.
#[derive(Debug)]
pub(crate) enum Input {
    /// The addresses whose eligible nodes have changed. `None` removes the address. The first message of this kind lists all addresses.
    Addresses(Vec<(IpAddr, Option<Eligible>)>),
    /// All Ethernet interfaces, each with the address to which its packet socket is bound.
    Interfaces(Vec<(Interface, LinkAddr)>),
    /// Whether the caches may be outdated.
    Stale(bool),
    Nodes(BTreeSet<NodeId>),
    Proxy(ProxyState),
    /// The response to [`Report::NewEndpoints`].
    EndpointsServed(IpAddr),
    CanForward(Families),
    /// The forwarding rules that are now installed in the kernel.
    Installed(Vec<Forward>),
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
    /// Each pair is an address, and a previous holder to which this node forwards connections of that address.
    Forwarding(BTreeSet<(IpAddr, NodeId)>),
    /// A planned move of the address to this node must wait until these health check node ports report the new local endpoints.
    NewEndpoints(IpAddr, Vec<SocketAddr>),
    /// An interface is partly or completely unusable.
    Failure {
        interface: String,
        error: std::io::Error,
    },
}
