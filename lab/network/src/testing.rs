//! Helpers for this crate's unit tests.

use std::net::SocketAddr;

use tokio::net::TcpSocket;

/// An address that refuses connections while the socket lives.
///
/// The port of a dropped listener is not reliable: another test may bind it, or may have forked with the listener open.
pub(crate) fn refusing_address() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}
