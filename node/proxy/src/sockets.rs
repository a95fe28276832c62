//! The TCP and UDP sockets of the calling thread's network namespace.

use std::{
    fs::File,
    io::{BufRead as _, BufReader},
    net::{IpAddr, SocketAddr},
};

use service_api::address::Family;
use service_netlink::{
    attributes::address_of,
    message::{ACK, family_number, message},
    socket::{Socket, SocketError, Subsystem},
};

use crate::{addresses::padded, endpoint::Protocol};

// From `linux/sock_diag.h`, `linux/inet_diag.h` and `net/tcp_states.h`.
const SOCK_DESTROY: u16 = 21;
const ALL_STATES: [u8; 4] = [0xff; 4];
const ANY_INTERFACE: [u8; 4] = [0; 4];
const NO_COOKIE: [u8; 8] = [0xff; 8];
pub(crate) const TIME_WAIT: u8 = 6;
pub(crate) const LISTEN: u8 = 10;

/// A socket. IPv4-mapped addresses are converted to IPv4.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenSocket {
    protocol: Protocol,
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    pub(crate) state: u8,
    pub(crate) user: u32,
}

/// Reads the sockets lazily. The kernel lists TCP listeners before connections.
pub(crate) fn list(protocol: Protocol, family: Family) -> impl Iterator<Item = OpenSocket> {
    let suffix = if family == Family::V6 { "6" } else { "" };
    let file = File::open(format!("/proc/thread-self/net/{protocol}{suffix}"));
    let lines = file.into_iter().flat_map(|file| BufReader::new(file).lines().skip(1));
    lines.map_while(move |line| OpenSocket::parse(protocol, &line.ok()?))
}

impl OpenSocket {
    fn parse(protocol: Protocol, line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local, remote, state, _, _, _, user, ..] = fields[..] else { return None };
        Some(Self {
            protocol,
            local: address(local)?,
            remote: address(remote)?,
            state: u8::from_str_radix(state, 16).ok()?,
            user: user.parse().ok()?,
        })
    }

    /// Makes the socket fail with `ECONNABORTED`. The kernel needs `CONFIG_INET_DIAG_DESTROY`.
    pub(crate) fn abort(&self) -> Result<(), SocketError> {
        // This is a `struct inet_diag_req_v2`.
        let mut request = vec![family_number(Family::of(self.local.ip())), self.protocol.number(), 0, 0];
        request.extend(ALL_STATES);
        request.extend(self.local.port().to_be_bytes());
        request.extend(self.remote.port().to_be_bytes());
        request.extend(padded(self.local.ip()));
        request.extend(padded(self.remote.ip()));
        request.extend(ANY_INTERFACE);
        request.extend(NO_COOKIE);
        Socket::open(Subsystem::Diagnostics)?.request(&message(SOCK_DESTROY, ACK, &request, |_| {}), |_| {})
    }
}

/// An address in `/proc/net` consists of words of four bytes in the machine's byte order.
fn address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..words.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip: IpAddr = address_of(&bytes)?;
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}
