//! What the thread that handles packets receives and reports.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use nix::sys::socket::LinkAddr;

use crate::plan::candidates::Eligible;
use crate::plan::interfaces::Interface;
use crate::plan::model::{Families, Forward, Membership, NodeId, Standing};
use crate::plan::rank::ProxyState;

/// A message to the thread.
#[derive(Debug)]
pub(crate) enum Input {
    /// The addresses that have changed; `None` removes one. The first of these messages has all addresses.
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
    /// The forwarding rules that the kernel has now.
    Installed(Vec<Forward>),
    /// The families in which packets were forwarded since the last such message, and in which one has ever arrived.
    Traffic {
        sent: Families,
        arrivals: Families,
    },
    /// Hand the addresses over, and end.
    Leave,
}

/// A message from the thread. The thread does not log, because a full pipe would block it.
#[derive(Debug)]
pub(crate) enum Report {
    Standings(Vec<(IpAddr, Standing)>),
    Membership(Membership),
    /// Each address with each previous holder to which this node forwards its connections.
    Forwarding(BTreeSet<(IpAddr, NodeId)>),
    /// No planned move brings this address here until these health check node ports report the new local endpoints.
    NewEndpoints(IpAddr, Vec<SocketAddr>),
    /// An interface cannot be used, or not fully.
    Failure {
        interface: String,
        error: std::io::Error,
    },
}
