//! Blocking one-to-one style SCTP sockets. Once created, they can be used through the TCP listener and stream types.
//!
//! Many kernels do not support SCTP, or support it only after the `sctp` module is loaded. Without that support, every call returns an
//! error that explains the cause.

use std::{
    io,
    net::{SocketAddr, TcpListener, TcpStream},
    os::fd::OwnedFd,
    time::Duration,
};

use rustix::net::{
    AddressFamily, Protocol, SocketFlags, SocketType, bind, connect as connect_socket, ipproto,
    listen as listen_on_socket, socket_with,
    sockopt::{Timeout, set_socket_reuseaddr, set_socket_timeout},
};

const BACKLOG: i32 = 128;

/// Listens on an address.
pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    listen_with(ipproto::SCTP, address)
}

/// Connects to an address, with a timeout.
pub(crate) fn connect(to: SocketAddr, time_limit: Duration) -> io::Result<TcpStream> {
    connect_with(ipproto::SCTP, to, time_limit)
}

fn socket(protocol: Protocol, address: SocketAddr) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, Some(protocol)).map_err(|errno| match errno
    {
        rustix::io::Errno::PROTONOSUPPORT => io::Error::new(
            io::ErrorKind::Unsupported,
            "this kernel does not support SCTP (CONFIG_IP_SCTP, module sctp)",
        ),
        errno => errno.into(),
    })
}

fn listen_with(protocol: Protocol, address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket(protocol, address)?;
    set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &address)?;
    listen_on_socket(&socket, BACKLOG)?;
    Ok(socket.into())
}

fn connect_with(protocol: Protocol, to: SocketAddr, time_limit: Duration) -> io::Result<TcpStream> {
    let socket = socket(protocol, to)?;
    set_socket_timeout(&socket, Timeout::Send, Some(time_limit))?;
    match connect_socket(&socket, &to) {
        Ok(()) => Ok(socket.into()),
        // These errors mean that the socket's send timeout expired.
        Err(rustix::io::Errno::INPROGRESS | rustix::io::Errno::AGAIN) => Err(io::ErrorKind::TimedOut.into()),
        Err(errno) => Err(errno.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    fn round_trip(protocol: Protocol) -> io::Result<String> {
        let listener = listen_with(protocol, "127.0.0.1:0".parse().unwrap())?;
        let mut client = connect_with(protocol, listener.local_addr()?, TIMEOUT)?;
        let (mut server, _) = listener.accept()?;
        client.write_all(b"hello")?;
        let mut received = [0; 5];
        server.read_exact(&mut received)?;
        Ok(String::from_utf8_lossy(&received).into_owned())
    }

    #[test]
    fn sockets_work_through_the_tcp_listener_and_stream_types() {
        assert_eq!(round_trip(ipproto::TCP).unwrap(), "hello");
        match round_trip(ipproto::SCTP) {
            Ok(received) => assert_eq!(received, "hello"),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                let protocols = std::fs::read_to_string("/proc/net/protocols").unwrap();
                assert!(!protocols.contains("SCTP"), "{error}, but /proc/net/protocols lists SCTP");
            }
            Err(error) => panic!("{error}"),
        }
    }

    #[test]
    fn a_port_without_a_listener_refuses_connections() {
        let (_socket, address) = crate::testing::refusing_address();
        let refused = connect_with(ipproto::TCP, address, TIMEOUT).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }
}
