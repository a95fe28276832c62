//! Helpers for this crate's unit tests.

use std::net::SocketAddr;

use tokio::net::TcpSocket;

/// Returns a bound socket that does not listen, and its address. The address refuses connections until the socket is dropped.
///
/// The port of a dropped listener would not reliably refuse connections: another test may bind that port, or may have forked a process
/// while the listener was open.
pub(crate) fn refusing_address() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}
