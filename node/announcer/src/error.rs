//! The errors that stop an announcer.

use std::io;

/// An error that stopped an announcer before shutdown was requested.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The process lacks the permission to send and receive Ethernet frames.
    #[error("cannot open a packet socket: {0}; run as root with the capability NET_RAW")]
    PacketSocket(#[source] io::Error),
    /// The node's interfaces or routes cannot be read from the kernel.
    #[error("cannot read the network interfaces and routes: {0}")]
    Interfaces(#[source] io::Error),
    /// The thread that handles packets did not start, or panicked.
    #[error("the thread that answers ARP and NDP failed: {0}")]
    Thread(#[source] io::Error),
    /// The task that writes conditions panicked.
    #[error("the writer of Service conditions failed: {0}")]
    Writer(#[from] tokio::task::JoinError),
}
