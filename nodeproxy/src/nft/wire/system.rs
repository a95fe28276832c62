//! The system calls for netlink that only Linux has.

use std::{io, os::fd::OwnedFd};

use rustix::net::{
    AddressFamily, Protocol, SocketFlags, SocketType, bind, getsockname,
    netlink::{GENERIC, NETFILTER, SOCK_DIAG, SocketAddrNetlink},
    socket_with, sockopt,
};

pub(super) fn route() -> io::Result<OwnedFd> {
    open(None, 0)
}

pub(super) fn generic() -> io::Result<OwnedFd> {
    open(Some(GENERIC), 0)
}

pub(super) fn diagnostics() -> io::Result<OwnedFd> {
    open(Some(SOCK_DIAG), 0)
}

pub(super) fn netfilter(groups: u32) -> io::Result<OwnedFd> {
    open(Some(NETFILTER), groups)
}

fn open(protocol: Option<Protocol>, groups: u32) -> io::Result<OwnedFd> {
    let fd = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
    bind(&fd, &SocketAddrNetlink::new(0, groups))?;
    Ok(fd)
}

pub(super) fn resize(fd: &OwnedFd, send: usize, receive: usize) {
    let _ = sockopt::set_socket_send_buffer_size_force(fd, send)
        .or_else(|_| sockopt::set_socket_send_buffer_size(fd, send));
    let _ = sockopt::set_socket_recv_buffer_size_force(fd, receive)
        .or_else(|_| sockopt::set_socket_recv_buffer_size(fd, receive));
}

pub(super) fn port(fd: &OwnedFd) -> io::Result<u32> {
    Ok(SocketAddrNetlink::try_from(getsockname(fd)?)?.pid())
}
