//! The thread that installs forwarding rules. A transaction can wait for that of a proxy, which must not delay heartbeats.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;
use std::sync::mpsc;

use netlink_bindings::builtin::Nlmsghdr;
use rustix::io::Errno;
use rustix::net::netlink::NETFILTER;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with, sockopt,
};
use tokio::sync::mpsc::WeakUnboundedSender;

use super::messages::Input;
use crate::plan::model::{Families, Forward};
use crate::wire::nftables::Table;

/// The kernel takes a transaction in one piece. This is enough for 30,000 rules.
const SEND_BUFFER: usize = 16 << 20;

/// Starts the thread, which takes complete lists of rules. Its rules disappear when the returned sender or the process does.
pub(super) fn start(
    instance: u32,
    inputs: WeakUnboundedSender<Input>,
) -> io::Result<mpsc::Sender<Vec<Forward>>> {
    let (sender, lists) = mpsc::channel::<Vec<Forward>>();
    let run = move || {
        // The receiver is gone only while the announcer stops.
        let notify = |input| _ = inputs.upgrade().map(|inputs| inputs.send(input));
        let name = format!("service-announcer-{instance:08x}");
        let mut ipv4 = Writer::open(&name, Ipv4Addr::UNSPECIFIED.into());
        let mut ipv6 = Writer::open(&name, Ipv6Addr::UNSPECIFIED.into());
        notify(Input::CanForward(Families { ipv4: ipv4.is_ok(), ipv6: ipv6.is_ok() }));
        // The capability may be withheld on purpose, so this is no warning.
        if let (Err(error), _) | (_, Err(error)) = (&ipv4, &ipv6) {
            let families = if ipv4.is_ok() {
                "IPv6"
            } else if ipv6.is_ok() {
                "IPv4"
            } else {
                "IPv4 and IPv6"
            };
            tracing::info!(
                %error,
                "planned moves to this node will reset established connections over {families}; to keep them, grant the \
                 capability NET_ADMIN, on Linux 5.12 or later with CONFIG_NFT_DUP_IPV4 and CONFIG_NFT_DUP_IPV6"
            );
        }
        while let Ok(first) = lists.recv() {
            let forwards = lists.try_iter().last().unwrap_or(first);
            for writer in [&mut ipv4, &mut ipv6].into_iter().flatten() {
                if let Err(error) = writer.set(&forwards) {
                    tracing::warn!(%error, "cannot update the rules that keep connections during a planned move");
                }
            }
            notify(Input::Installed(forwards));
        }
    };
    std::thread::Builder::new().name("forwarder".to_owned()).spawn(run)?;
    Ok(sender)
}

/// The socket that owns the table of one IP family.
struct Writer {
    socket: OwnedFd,
    table: Table,
    installed: Vec<Forward>,
}

impl Writer {
    /// Fails unless the kernel accepts a sample rule. It matches no packet, because no interface has the index 0.
    fn open(name: &str, unspecified: IpAddr) -> io::Result<Self> {
        let socket =
            socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, Some(NETFILTER))?;
        // In a user namespace the size cannot be forced, and a smaller buffer only limits the number of rules.
        let _ = sockopt::set_socket_send_buffer_size_force(&socket, SEND_BUFFER)
            .or_else(|_| sockopt::set_socket_send_buffer_size(&socket, SEND_BUFFER));
        let table = Table { name: name.to_owned(), is_ipv4: unspecified.is_ipv4() };
        let mut writer = Self { socket, table, installed: Vec::new() };
        writer.set(&[Forward { address: unspecified, link: 0, next_hop: unspecified }])?;
        writer.set(&[])?;
        Ok(writer)
    }

    fn set(&mut self, all: &[Forward]) -> io::Result<()> {
        let wanted: Vec<_> =
            all.iter().copied().filter(|one| one.address.is_ipv4() == self.table.is_ipv4).collect();
        if wanted != self.installed {
            self.transact(&self.table.replace(&wanted))?;
            self.installed = wanted;
        }
        Ok(())
    }

    /// The kernel processes a transaction within the system call, and replies only with errors.
    fn transact(&self, transaction: &[u8]) -> io::Result<()> {
        send(&self.socket, transaction, SendFlags::empty())?;
        let mut first_error = None;
        loop {
            let mut reply = [0; 64];
            let error = match recv(&self.socket, &mut reply[..], RecvFlags::DONTWAIT) {
                Ok(_) => {
                    let code =
                        reply[Nlmsghdr::len()..].first_chunk().map_or(0, |code| i32::from_ne_bytes(*code));
                    io::Error::from_raw_os_error(code.saturating_neg())
                }
                Err(Errno::AGAIN) => return first_error.map_or(Ok(()), Err),
                Err(Errno::NOBUFS) => Errno::NOBUFS.into(),
                Err(errno) => return Err(errno.into()),
            };
            first_error.get_or_insert(error);
        }
    }
}
