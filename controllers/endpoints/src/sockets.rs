//! The rules for connections to addresses that other clients have written, which the health checks and the checks of Nodes share.

use std::io;
use std::net::IpAddr;

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

/// The maximum number of connections in flight, however high the limit on open files is. More would starve the leader election when CPU
/// is scarce.
const MAX_IN_FLIGHT: usize = 4096;

/// How many connections may be in flight. Half of the file descriptors always remain for the API client and the process's own port.
#[must_use]
pub(crate) fn max_in_flight() -> usize {
    let files = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
    (files.unwrap_or(usize::MAX) / 2).min(MAX_IN_FLIGHT)
}

/// Whether an address never belongs to another host, as a loopback, link-local or multicast address.
#[must_use]
pub(crate) fn is_special(address: IpAddr) -> bool {
    let is_special_in_family = match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast() || v4.octets()[0] == 0,
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4().is_some(),
    };
    is_special_in_family || address.is_loopback() || address.is_multicast()
}

/// Why a TCP connection could not be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectError {
    /// This process lacks file descriptors or memory.
    NoResources,
    /// This host has no free source address or port in the IP family.
    NoSourceAddress,
    /// The other host rejected the connection.
    Refused,
    /// The other host did not respond in time.
    Timeout,
    /// There is no route to the other host.
    Unreachable,
}

impl From<&io::Error> for ConnectError {
    fn from(error: &io::Error) -> Self {
        match Errno::from_io_error(error) {
            Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM) => Self::NoResources,
            Some(Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT) => Self::NoSourceAddress,
            Some(Errno::CONNREFUSED | Errno::CONNRESET) => Self::Refused,
            Some(Errno::TIMEDOUT) => Self::Timeout,
            _ => Self::Unreachable,
        }
    }
}
