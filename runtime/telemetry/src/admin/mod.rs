//! The secure port for operators and scrapers, which serves `/livez`, `/readyz`, `/metrics` and `/debug`. Like kube-controller-manager's
//! secure port, it accepts only TLS and requires clients to be authorized.
//!
//! This module owns the listener and its connections. `routes` has the handlers, and `access` authorizes requests.

mod access;
mod certificate;
mod routes;

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use rustls::ServerConfig;
use service_tls::server::{self, Options};
use tokio::net::{TcpListener, TcpSocket};
use tokio_util::sync::CancellationToken;

pub use access::Access;
pub use certificate::{Certificate, CertificateError};
pub use routes::AdminState;

/// A port that is bound but does not serve requests yet.
#[derive(Debug)]
pub struct Bound {
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    address: SocketAddr,
}

/// Why a port cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {source}; choose another port with {flag}")]
pub struct BindError {
    flag: &'static str,
    address: SocketAddr,
    source: io::Error,
}

/// Binds the port. As with kube-controller-manager, `0.0.0.0` and `::` both mean all addresses of both IP families. On a system without
/// IPv6, they mean all IPv4 addresses.
pub async fn bind(ip: IpAddr, port: u16, tls: Arc<ServerConfig>) -> Result<Bound, BindError> {
    let (listener, address) = listen_with_address(ip, port, "--secure-port").await?;
    Ok(Bound { listener, tls, address })
}

/// Like [`bind`], but other processes of the same user may bind the port too. Each connection reaches one of those processes.
pub fn bind_shared(ip: IpAddr, port: u16, tls: Arc<ServerConfig>) -> Result<Bound, BindError> {
    let listen = |ip: IpAddr| {
        let socket = if ip.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.set_reuseport(true)?;
        socket.bind(SocketAddr::new(ip, port))?;
        socket.listen(128)
    };
    let listener = match listen(if ip.is_unspecified() { Ipv6Addr::UNSPECIFIED.into() } else { ip }) {
        Err(error) if ip.is_unspecified() && error.kind() != io::ErrorKind::AddrInUse => {
            listen(Ipv4Addr::UNSPECIFIED.into())
        }
        bound => bound,
    };
    let bound = listener.and_then(|listener| Ok(Bound { address: listener.local_addr()?, listener, tls }));
    bound.map_err(|source| BindError { flag: "--secure-port", address: SocketAddr::new(ip, port), source })
}

/// Binds a port as [`bind`] does. `flag` is the flag that sets the port, for the error message.
pub(crate) async fn listen(ip: IpAddr, port: u16, flag: &'static str) -> Result<TcpListener, BindError> {
    let address = SocketAddr::new(ip, port);
    let listener = if ip.is_unspecified() {
        match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
            }
            bound => bound,
        }
    } else {
        TcpListener::bind(address).await
    };
    listener.map_err(|source| BindError { flag, address, source })
}

/// Like [`listen`], and also returns the bound address, which has the actual port if `port` is 0.
pub async fn listen_with_address(
    ip: IpAddr,
    port: u16,
    flag: &'static str,
) -> Result<(TcpListener, SocketAddr), BindError> {
    let listener = listen(ip, port, flag).await?;
    let failed = |source| BindError { flag, address: SocketAddr::new(ip, port), source };
    let address = listener.local_addr().map_err(failed)?;
    Ok((listener, address))
}

impl Bound {
    /// Returns the address that the port is bound to.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves the readiness, metrics and log levels in `state` until `shutdown` is cancelled, and then closes the open connections.
    pub async fn serve(self, state: AdminState, shutdown: CancellationToken) {
        let options = Options { grace: Duration::ZERO, ..Options::default() };
        let Self { listener, tls, .. } = self;
        server::serve(listener, move || Arc::clone(&tls), routes::router(state), options, shutdown).await;
    }
}

#[cfg(test)]
mod tests;
