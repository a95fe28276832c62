//! Distinguishes a proxy from an unprivileged process that only imitates one. Such a process must not keep this proxy from serving.

use std::{fs, io, net::SocketAddr, os::unix::fs::MetadataExt as _};

use service_api::address::Family;
use tokio::net::UnixStream;

use crate::{endpoint::Protocol, sockets};

const CAP_NET_ADMIN: u32 = 12;

/// A listening TCP socket of this network namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Listener {
    pub(super) address: SocketAddr,
    pub(super) user: u32,
}

/// Whether a socket that `user` owns can belong to a proxy. That is the case only for root and for the user of this process.
pub(super) fn is_privileged(user: u32) -> bool {
    user == 0 || fs::metadata("/proc/self").is_ok_and(|this_process| this_process.uid() == user)
}

/// Whether it is certain that the process holding an abstract Unix socket is not an instance of this proxy.
pub(super) async fn is_impostor(socket: &str) -> bool {
    match UnixStream::connect(socket).await.and_then(|stream| stream.peer_cred()) {
        Ok(holder) => !is_privileged(holder.uid()),
        // A proxy listens on the socket but never accepts a connection, so its queue may be full. Only a refused connection shows that the
        // holder is not a proxy.
        Err(error) => error.kind() == io::ErrorKind::ConnectionRefused,
    }
}

/// Whether a process may write the rules of our network namespace.
pub(super) fn can_write_rules(pid: u32) -> bool {
    let namespace = |process: &str, kind: &str| fs::read_link(format!("/proc/{process}/ns/{kind}")).ok();
    let shares = |kind| namespace(&pid.to_string(), kind) == namespace("thread-self", kind);
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let capabilities =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    shares("net") && shares("user") && capabilities.is_some_and(|bits| bits & (1 << CAP_NET_ADMIN) != 0)
}

/// Returns the listening TCP sockets. The kernel lists them before the connected sockets, so reading stops at the first connected socket.
pub(super) fn listeners() -> Vec<Listener> {
    [Family::V4, Family::V6]
        .into_iter()
        .flat_map(|family| {
            sockets::list(Protocol::Tcp, family).take_while(|socket| socket.state == sockets::LISTEN)
        })
        .map(|socket| Listener { address: socket.local, user: socket.user })
        .collect()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_listener_of_this_process_is_found() {
        let socket = std::net::TcpListener::bind("127.0.0.7:0").unwrap();
        let address = socket.local_addr().unwrap();
        // The list can miss a socket while other tests close their sockets.
        let found = (0..10).flat_map(|_| listeners()).find(|listener| listener.address == address);
        assert!(is_privileged(found.unwrap().user));
    }
}
