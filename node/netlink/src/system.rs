//! The system calls for netlink that only Linux has.

use std::{io, num::NonZeroU32, os::fd::OwnedFd};

use rustix::net::{
    AddressFamily, Protocol, SocketFlags, SocketType, bind, getsockname, netlink::SocketAddrNetlink,
    socket_with, sockopt,
};

pub(crate) fn open(protocol: u32, groups: u32) -> io::Result<OwnedFd> {
    let protocol = NonZeroU32::new(protocol).map(Protocol::from_raw);
    let fd = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
    bind(&fd, &SocketAddrNetlink::new(0, groups))?;
    Ok(fd)
}

pub(crate) fn resize(fd: &OwnedFd, send: usize, receive: usize) {
    let _ = sockopt::set_socket_send_buffer_size_force(fd, send)
        .or_else(|_| sockopt::set_socket_send_buffer_size(fd, send));
    let _ = sockopt::set_socket_recv_buffer_size_force(fd, receive)
        .or_else(|_| sockopt::set_socket_recv_buffer_size(fd, receive));
}

pub(crate) fn port(fd: &OwnedFd) -> io::Result<u32> {
    Ok(SocketAddrNetlink::try_from(getsockname(fd)?)?.pid())
}
