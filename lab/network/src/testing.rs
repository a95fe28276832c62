//! Helpers for this crate's unit tests.

use std::net::SocketAddr;

use tokio::net::TcpSocket;

/// Binds a socket without listening on it, and returns the socket and its address. Connections are refused while the socket exists.
///
/// Opening a listener and dropping it would be unreliable. Another test could bind the freed port, or could have forked a process that
/// inherited the listener and keeps it open.
pub(crate) fn refusing_address() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}
