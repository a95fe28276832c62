//! The packet socket of one interface.

use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd as _;
use std::task::{Context, Poll};

use nix::libc::ETH_P_ALL;
use nix::sys::socket::{LinkAddr, bind};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::io::unix::AsyncFd;

use super::groups::Groups;
use crate::error::Error;
use crate::plan::interfaces::Interface;
use crate::plan::model::ClusterId;
use crate::wire::frame::{LinkIdentity, PORT};

/// The requested size of the socket buffers. The kernel may grant less.
const BUFFER_BYTES: usize = 2 << 20;
pub(super) const MAX_FRAME_BYTES: usize = 2048;

/// Fails unless the process may open packet sockets.
pub(crate) fn check_permission() -> Result<(), Error> {
    Socket::new(Domain::PACKET, Type::RAW, None).map(drop).map_err(Error::PacketSocket)
}

/// A classic BPF program that accepts ARP packets, neighbour solicitations and advertisements, and IPv4 broadcasts to the heartbeat port.
fn bpf_filter() -> [SockFilter; 19] {
    const VLAN_ID: u32 = 0xffff_f000 + 44;
    const ACCEPT: u8 = 17;
    const DROP: u8 = 18;
    let load_word = |offset| SockFilter::new(0x20, 0, 0, offset);
    let load_half_word = |offset| SockFilter::new(0x28, 0, 0, offset);
    let load_byte = |offset| SockFilter::new(0x30, 0, 0, offset);
    // `at` is the index of the jump instruction itself. `yes` and `no` are the indexes of the instructions to which it jumps.
    let jump = |code, at: u8, value, yes: u8, no: u8| SockFilter::new(code, yes - at - 1, no - at - 1, value);
    let if_equal = |at, value, yes, no| jump(0x15, at, value, yes, no);
    let accept_bytes = |bytes| SockFilter::new(0x06, 0, 0, bytes);
    [
        // A frame with a VLAN tag belongs to another interface. Old kernels leave the VLAN ID in place when they remove the tag.
        load_word(VLAN_ID + 4),
        if_equal(1, 0, 4, 2),
        load_word(VLAN_ID),
        jump(0x45, 3, 0xfff, DROP, 4),
        // Instruction 4: accept ARP, and branch on the other EtherTypes.
        load_half_word(12),
        if_equal(5, 0x0806, ACCEPT, 6),
        if_equal(6, 0x86dd, 7, 12),
        // Instruction 7: for IPv6, check the next header and the ICMPv6 type.
        load_byte(20),
        if_equal(8, 58, 9, DROP),
        load_byte(54),
        if_equal(10, 135, ACCEPT, 11),
        if_equal(11, 136, ACCEPT, DROP),
        // Instruction 12: for IPv4, check the destination address and port.
        if_equal(12, 0x0800, 13, DROP),
        load_word(30),
        if_equal(14, u32::MAX, 15, DROP),
        load_half_word(36),
        if_equal(16, PORT.into(), ACCEPT, DROP),
        accept_bytes(u32::MAX),
        accept_bytes(0),
    ]
}

/// An interface on which this process listens and sends.
#[derive(Debug)]
pub(super) struct Link {
    socket: AsyncFd<Socket>,
    pub(super) identity: LinkIdentity,
    pub(super) groups: Groups,
}

impl Link {
    pub(super) fn open(identity: LinkIdentity, address: &LinkAddr) -> io::Result<Self> {
        // Only a socket for all protocols also gets the frames that a second announcer on this node sends.
        let protocol = Protocol::from(i32::from(u16::try_from(ETH_P_ALL).map_err(io::Error::other)?.to_be()));
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))?;
        // Until it is bound, the socket receives from all interfaces. So drop all frames until then, and discard any that were queued.
        socket.attach_filter(&[SockFilter::new(0x06, 0, 0, 0)])?;
        bind(socket.as_raw_fd(), address)?;
        while (&socket).read(&mut [0]).is_ok() {}
        socket.attach_filter(&bpf_filter())?;
        socket.set_recv_buffer_size(BUFFER_BYTES)?;
        socket.set_send_buffer_size(BUFFER_BYTES)?;
        // `AsyncFd::new` is deprecated, but its replacement is `unsafe`. This call is sound, because `Socket` owns its descriptor.
        #[allow(deprecated)]
        let socket = AsyncFd::new(socket)?;
        Ok(Self { socket, identity, groups: Groups::default() })
    }

    /// Sends a frame. Errors are ignored, because the protocols tolerate lost frames.
    pub(super) fn send(&self, frame: &[u8]) {
        let _ = self.socket.get_ref().send(frame);
    }

    /// Returns the next queued frame. Errors are ignored, because they only mean that the interface is down, which netlink reports too.
    pub(super) fn receive<'a>(&self, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
        let length = self.socket.get_ref().read(buffer).ok()?;
        buffer.get(..length)
    }

    /// Returns `Ready` if frames have arrived since it last returned `Ready`.
    pub(super) fn poll_arrival(&self, context: &mut Context<'_>) -> Poll<()> {
        self.socket
            .poll_read_ready(context)
            .map(|ready| ready.into_iter().for_each(|mut ready| ready.clear_ready()))
    }
}

/// Chooses the source addresses that this process uses on an interface.
pub(super) fn link_identity(cluster: ClusterId, interface: &Interface) -> LinkIdentity {
    let mut identity = LinkIdentity {
        cluster,
        mac: interface.mac,
        ipv4: Ipv4Addr::UNSPECIFIED,
        ipv6: Ipv6Addr::UNSPECIFIED,
    };
    for address in interface.usable_addresses().rev() {
        match address {
            IpAddr::V4(address) if !address.is_link_local() || identity.ipv4.is_unspecified() => {
                identity.ipv4 = address;
            }
            IpAddr::V6(address) if address.is_unicast_link_local() || identity.ipv6.is_unspecified() => {
                identity.ipv6 = address;
            }
            _ => {}
        }
    }
    identity
}
