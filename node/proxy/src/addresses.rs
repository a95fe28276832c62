//! Reads and deletes the IP addresses of this machine over netlink.

use std::{collections::BTreeSet, net::IpAddr};

use ipnet::IpNet;
use netlink_bindings::{
    rt_addr::{Ifaddrmsg, OpGetaddrDump, PushAddrAttrs},
    rt_route::{OpGetrouteDump, PushRouteAttrs, Rtmsg},
};
use rustix::io::Errno;
use service_api::address::Family;
use service_netlink::{
    attributes::{Attributes as _, address_bytes},
    message::{ACK, DUMP, family_number, message},
    socket::{Socket, SocketError, Subsystem},
};

// From `linux/rtnetlink.h`.
const DELETE_LINK: u16 = 17;
const GET_LINK: u16 = 18;
const DELETE_ADDRESS: u16 = 21;
const GET_ADDRESS: u16 = 22;
const GET_ROUTE: u16 = 26;
const GET_RULE: u16 = 34;
const IFINFOMSG_LENGTH: usize = 16;
const IFINFOMSG_INDEX: usize = 4;
const IFLA_IFNAME: u16 = 3;
const RT_TABLE_MAIN: u8 = 254;
const RT_TABLE_LOCAL: u8 = 255;
const RTN_LOCAL: u8 = 2;

/// All addresses of the network namespace of the calling thread.
pub(crate) fn of_interfaces() -> Result<Vec<IpAddr>, SocketError> {
    let distinct: BTreeSet<IpAddr> = by_interface()?.into_iter().map(|(_, ip)| ip).collect();
    Ok(distinct.into_iter().collect())
}

/// All addresses, each with the index of its interface.
pub(crate) fn by_interface() -> Result<Vec<(u32, IpAddr)>, SocketError> {
    Socket::open(Subsystem::Route)?.collect(
        &message(GET_ADDRESS, DUMP, Ifaddrmsg::new().as_slice(), |_| {}),
        |body| {
            let (header, attrs) = OpGetaddrDump::decode_request(body);
            // On a point-to-point link, `IFA_ADDRESS` is the peer's address and `IFA_LOCAL` is this machine's.
            attrs.get_local().or_else(|_| attrs.get_address()).ok().map(|ip| (header.ifa_index, ip))
        },
    )
}

/// Whether the kernel routes packets for `ip` to this machine. `routes` is a socket of [`Subsystem::Route`].
pub(crate) fn has_local_route(routes: &mut Socket, ip: IpAddr) -> bool {
    let (rtm_family, rtm_dst_len) = (family_number(Family::of(ip)), IpNet::from(ip).prefix_len());
    let header = Rtmsg { rtm_family, rtm_dst_len, ..Rtmsg::new() };
    let request =
        message(GET_ROUTE, ACK, header.as_slice(), |body| drop(PushRouteAttrs::new(body).push_dst(ip)));
    // The request fails for an address without a route.
    let kind = routes.find(&request, |route| Some(OpGetrouteDump::decode_request(route).0.rtm_type));
    matches!(kind, Ok(Some(RTN_LOCAL)))
}

/// The ranges that the kernel routes to this machine, except by a route of the interface with the index `except`. Only the tables `local`
/// and `main` count, because the local routes of other tables serve transparent proxies, and apply only to marked packets.
pub(crate) fn local_ranges(except: Option<u32>) -> Result<Vec<IpNet>, SocketError> {
    Socket::open(Subsystem::Route)?.collect(
        &message(GET_ROUTE, DUMP, Rtmsg::new().as_slice(), |_| {}),
        |route| {
            let (header, attrs) = OpGetrouteDump::decode_request(route);
            let applies = header.rtm_type == RTN_LOCAL
                && matches!(header.rtm_table, RT_TABLE_MAIN | RT_TABLE_LOCAL)
                && attrs.get_oif().ok() != except;
            IpNet::new(applies.then(|| attrs.get_dst())?.ok()?, header.rtm_dst_len).ok()
        },
    )
}

/// The source ranges of the policy routing rules, as in `ip rule add from RANGE`.
pub(crate) fn source_routed_ranges() -> Result<Vec<IpNet>, SocketError> {
    // A rule's header and source attribute have the same layout as those of a route.
    Socket::open(Subsystem::Route)?.collect(
        &message(GET_RULE, DUMP, Rtmsg::new().as_slice(), |_| {}),
        |rule| {
            let (header, attrs) = OpGetrouteDump::decode_request(rule);
            IpNet::new(attrs.get_src().ok()?, header.rtm_src_len).ok()
        },
    )
}

/// The index of an interface, if it exists.
pub(crate) fn interface_index(name: &str) -> Result<Option<u32>, SocketError> {
    let index = |link: &[u8]| link.get(IFINFOMSG_INDEX..)?.first_chunk().copied().map(u32::from_ne_bytes);
    match Socket::open(Subsystem::Route)?.find(&link_message(GET_LINK, name), index) {
        Err(SocketError::Rejected { source, .. }) if Errno::from_io_error(&source) == Some(Errno::NODEV) => {
            Ok(None)
        }
        result => result,
    }
}

/// Deletes an interface, and with it its addresses.
pub(crate) fn delete_interface(name: &str) -> Result<(), SocketError> {
    Socket::open(Subsystem::Route)?.request(&link_message(DELETE_LINK, name), |_| {})
}

/// Deletes host addresses from an interface, and skips those that it does not have.
pub(crate) fn delete_addresses(index: u32, ips: &BTreeSet<IpAddr>) -> Result<(), SocketError> {
    let mut socket = Socket::open(Subsystem::Route)?;
    for &ip in ips {
        let (ifa_family, ifa_prefixlen) = (family_number(Family::of(ip)), IpNet::from(ip).prefix_len());
        let header = Ifaddrmsg { ifa_family, ifa_prefixlen, ifa_index: index, ..Ifaddrmsg::new() };
        let request = message(DELETE_ADDRESS, ACK, header.as_slice(), |body| {
            drop(PushAddrAttrs::new(body).push_local(ip));
        });
        match socket.request(&request, |_| {}) {
            Err(SocketError::Rejected { source, .. })
                if source.kind() == std::io::ErrorKind::AddrNotAvailable => {}
            result => result?,
        }
    }
    Ok(())
}

/// Pads an address to 16 bytes, for a kernel structure that has room for either family.
pub(crate) fn padded(ip: IpAddr) -> [u8; 16] {
    let (bytes, mut field) = (address_bytes(ip), [0; 16]);
    field[..bytes.len()].copy_from_slice(&bytes);
    field
}

fn link_message(kind: u16, name: &str) -> Vec<u8> {
    message(kind, ACK, &[0; IFINFOMSG_LENGTH], |body| _ = body.text(IFLA_IFNAME, name))
}
