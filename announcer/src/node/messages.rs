//! What the thread that handles packets receives and reports.

use std::net::IpAddr;

use nix::sys::socket::LinkAddr;

use crate::plan::candidates::Eligible;
use crate::plan::interfaces::Interface;
use crate::plan::model::{Membership, Standing};

/// A message to the thread.
#[derive(Debug)]
pub(crate) enum Input {
    /// The addresses that have changed; `None` removes one. The first of these messages has all addresses.
    Addresses(Vec<(IpAddr, Option<Eligible>)>),
    /// All Ethernet interfaces, each with the address to which its packet socket is bound.
    Interfaces(Vec<(Interface, LinkAddr)>),
    /// Whether the caches may be outdated.
    Stale(bool),
    /// Hand the addresses over, and end.
    Leave,
}

/// A message from the thread. The thread does not log, because a full pipe would block it.
#[derive(Debug)]
pub(crate) enum Report {
    Standings(Vec<(IpAddr, Standing)>),
    Membership(Membership),
    /// An interface cannot be used, or not fully.
    Failure {
        interface: String,
        error: std::io::Error,
    },
}
