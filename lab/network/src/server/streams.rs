//! The listeners of a container's servers: plain TCP, TLS, and SCTP if the kernel supports it.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, OnceLock},
};

use rustls::ServerConfig;
use service_tls::CertificateAuthority;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::either::Either;

use crate::{namespace::Namespace, sctp};

/// Binds one dual-stack socket, or an IPv4 socket if IPv6 is unavailable.
pub(super) fn bind<T: Send>(
    namespace: &Namespace,
    port: u16,
    bind: impl Fn(SocketAddr) -> io::Result<T> + Send + Sync,
) -> io::Result<T> {
    namespace.within(|| {
        bind((Ipv6Addr::UNSPECIFIED, port).into()).or_else(|_| bind((Ipv4Addr::UNSPECIFIED, port).into()))
    })
}

fn register_with_tokio(listener: std::net::TcpListener) -> io::Result<TcpListener> {
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// Opens a TCP listener.
pub(super) fn listen_tcp(namespace: &Namespace, port: u16) -> io::Result<TcpListener> {
    bind(namespace, port, std::net::TcpListener::bind::<SocketAddr>).and_then(register_with_tokio)
}

/// Opens an SCTP listener.
pub(super) fn listen_sctp(namespace: &Namespace, port: u16) -> io::Result<TcpListener> {
    bind(namespace, port, sctp::listen).and_then(register_with_tokio)
}

/// Returns the CA that signs the pods' certificates. No client trusts it.
fn authority() -> Option<&'static CertificateAuthority> {
    static AUTHORITY: OnceLock<Option<CertificateAuthority>> = OnceLock::new();
    AUTHORITY.get_or_init(|| CertificateAuthority::generate().ok()).as_ref()
}

/// The TLS configuration of a pod, with a certificate for `addresses` and for the loopback addresses.
pub(super) fn tls_config(addresses: &[IpAddr]) -> io::Result<Arc<ServerConfig>> {
    let authority = authority().ok_or_else(|| io::Error::other("failed to generate a key"))?;
    let loopback = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    let names: Vec<IpAddr> = addresses.iter().copied().chain(loopback).collect();
    authority.server_config(&names).map_err(io::Error::other)
}

/// Completes a TLS handshake if the client starts one, and otherwise returns the connection unchanged.
pub(super) async fn accept_optional_tls(
    stream: TcpStream,
    addresses: &[IpAddr],
) -> io::Result<Either<TcpStream, TlsStream<TcpStream>>> {
    const HANDSHAKE_RECORD: u8 = 0x16;
    let mut first_byte = [0];
    stream.peek(&mut first_byte).await?;
    if first_byte != [HANDSHAKE_RECORD] {
        return Ok(Either::Left(stream));
    }
    TlsAcceptor::from(tls_config(addresses)?).accept(stream).await.map(Either::Right)
}
