//! Listening sockets with explicit address families, and the loop that serves HTTP on them.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    pin::pin,
};

use axum::{Router, serve::Listener};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto::Builder,
    service::TowerToHyperService,
};
use tokio::net::{TcpListener, TcpSocket};
use tokio_util::sync::CancellationToken;

/// Serves until the future is dropped, which closes the port and its idle connections.
///
/// Like kube-proxy, and unlike `axum::serve`, this responds to a client that closes its side of the connection after the request.
pub(super) async fn serve(mut listener: TcpListener, router: Router) {
    let stop = CancellationToken::new();
    let _guard = stop.clone().drop_guard();
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().half_close(true);
    loop {
        let (stream, _) = Listener::accept(&mut listener).await;
        let (service, stop) = (TowerToHyperService::new(router.clone()), stop.clone());
        let connection = builder.serve_connection(TokioIo::new(stream), service).into_owned();
        tokio::spawn(async move {
            let mut connection = pin!(connection);
            if stop.run_until_cancelled(connection.as_mut()).await.is_none() {
                connection.as_mut().graceful_shutdown();
                let _ = connection.await;
            }
        });
    }
}

/// Listens only in the IP family of `address`.
pub(super) fn single_stack(address: SocketAddr) -> io::Result<TcpListener> {
    listen(address, true)
}

/// Listens on `address`. As in Go, an unspecified address means both families, or IPv4 on a host without IPv6.
pub(super) fn dual_stack(address: SocketAddr) -> io::Result<TcpListener> {
    if !address.ip().is_unspecified() {
        return listen(address, false);
    }
    match listen((Ipv6Addr::UNSPECIFIED, address.port()).into(), false) {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            single_stack((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        result => result,
    }
}

fn listen(address: SocketAddr, v6_only: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv6() {
        let socket = TcpSocket::new_v6()?;
        rustix::net::sockopt::set_ipv6_v6only(&socket, v6_only)?;
        socket
    } else {
        TcpSocket::new_v4()?
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(1024)
}
