//! Reads and deletes the IP addresses of this machine over netlink.

use std::{collections::BTreeSet, net::IpAddr};

use ipnet::IpNet;
use netlink_bindings::{
    builtin::Nlmsghdr,
    rt_addr::{Ifaddrmsg, OpGetaddrDump, Request},
    traits::NetlinkRequest as _,
    utils::{find_attr, push_header},
};
use rustix::io::Errno;
use service_api::address::Family;

use crate::nft::wire::{
    Socket, SocketError, address_bytes,
    attributes::{fixed, push, push_text},
    family_number,
};

// From `linux/netlink.h` and `linux/rtnetlink.h`.
const DELETE_LINK: u16 = 17;
const GET_LINK: u16 = 18;
const DELETE_ADDRESS: u16 = 21;
const GET_ADDRESS: u16 = 22;
const GET_ROUTE: u16 = 26;
const GET_RULE: u16 = 34;
pub(crate) const DUMP: u16 = 0x301;
pub(crate) const ACKNOWLEDGED: u16 = 5;
const IFINFOMSG_LENGTH: usize = 16;
const IFINFOMSG_INDEX: std::ops::Range<usize> = 4..8;
const IFA_LOCAL: u16 = 2;
const IFLA_IFNAME: u16 = 3;
const RTMSG_LENGTH: usize = 12;
const RTMSG_DESTINATION_PREFIX: usize = 1;
const RTMSG_SOURCE_PREFIX: usize = 2;
const RTMSG_TABLE: usize = 4;
const RTMSG_TYPE: usize = 7;
const RTA_DST: u16 = 1;
const RTA_SRC: u16 = 2;
const RTA_OIF: u16 = 4;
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
    let request = Request::new().op_getaddr_dump(&Ifaddrmsg::new());
    let mut found = Vec::new();
    Socket::route()?.request(&message(GET_ADDRESS, DUMP, request.payload()), |_, body| {
        let (header, attrs) = OpGetaddrDump::decode_request(body);
        // On a point-to-point link, `IFA_ADDRESS` is the peer's address and `IFA_LOCAL` is this machine's.
        found
            .extend(attrs.get_local().or_else(|_| attrs.get_address()).ok().map(|ip| (header.ifa_index, ip)));
    })?;
    Ok(found)
}

/// Whether the kernel routes packets for `ip` to this machine. `routes` is a [`Socket::route`].
pub(crate) fn has_local_route(routes: &mut Socket, ip: IpAddr) -> bool {
    let address = address_bytes(ip);
    let mut request = vec![0; RTMSG_LENGTH];
    request[..2].copy_from_slice(&[family_number(Family::of(ip)), IpNet::from(ip).prefix_len()]);
    push_header(&mut request, RTA_DST, if ip.is_ipv4() { 4 } else { 16 });
    request.extend_from_slice(&address);
    let mut local = false;
    // The request fails for an address without a route.
    let _ = routes.request(&message(GET_ROUTE, ACKNOWLEDGED, &request), |_, route| {
        local = route.get(RTMSG_TYPE) == Some(&RTN_LOCAL);
    });
    local
}

/// The ranges that the kernel routes to this machine, except by a route of the interface with the index `except`. Only the tables `local`
/// and `main` count, because the local routes of other tables serve transparent proxies, and apply only to marked packets.
pub(crate) fn local_ranges(except: Option<u32>) -> Result<Vec<IpNet>, SocketError> {
    let local_range = |route: &[u8]| {
        let (header, attrs) = route.split_at_checked(RTMSG_LENGTH)?;
        let applies = header[RTMSG_TYPE] == RTN_LOCAL
            && matches!(header[RTMSG_TABLE], RT_TABLE_MAIN | RT_TABLE_LOCAL)
            && fixed(attrs, RTA_OIF).map(u32::from_ne_bytes) != except;
        IpNet::new(
            from_bytes(find_attr(attrs, RTA_DST).filter(|_| applies)?)?,
            header[RTMSG_DESTINATION_PREFIX],
        )
        .ok()
    };
    let mut ranges = Vec::new();
    Socket::route()?.request(&message(GET_ROUTE, DUMP, &[0; RTMSG_LENGTH]), |_, route| {
        ranges.extend(local_range(route));
    })?;
    Ok(ranges)
}

/// The source ranges of the policy routing rules, as in `ip rule add from RANGE`.
pub(crate) fn source_routed_ranges() -> Result<Vec<IpNet>, SocketError> {
    // A rule's header and source attribute have the same layout as those of a route.
    let source = |rule: &[u8]| {
        let ip = from_bytes(find_attr(rule.get(RTMSG_LENGTH..)?, RTA_SRC)?)?;
        IpNet::new(ip, *rule.get(RTMSG_SOURCE_PREFIX)?).ok()
    };
    let mut ranges = Vec::new();
    let request = message(GET_RULE, DUMP, &[0; RTMSG_LENGTH]);
    Socket::route()?.request(&request, |_, rule| ranges.extend(source(rule)))?;
    Ok(ranges)
}

/// The index of an interface, if it exists.
pub(crate) fn interface_index(name: &str) -> Result<Option<u32>, SocketError> {
    let mut index = None;
    let result = Socket::route()?.request(&link_message(GET_LINK, name), |_, link| {
        index = link.get(IFINFOMSG_INDEX).and_then(|bytes| bytes.try_into().ok()).map(u32::from_ne_bytes);
    });
    match result {
        Err(SocketError::Rejected { source, .. }) if Errno::from_io_error(&source) == Some(Errno::NODEV) => {
            Ok(None)
        }
        result => result.map(|()| index),
    }
}

/// Deletes an interface, and with it its addresses.
pub(crate) fn delete_interface(name: &str) -> Result<(), SocketError> {
    Socket::route()?.request(&link_message(DELETE_LINK, name), |_, _| {})
}

/// Deletes host addresses from an interface, and skips those that it does not have.
pub(crate) fn delete_addresses(index: u32, ips: &BTreeSet<IpAddr>) -> Result<(), SocketError> {
    let mut socket = Socket::route()?;
    for &ip in ips {
        let mut request = vec![family_number(Family::of(ip)), IpNet::from(ip).prefix_len(), 0, 0];
        request.extend(index.to_ne_bytes());
        push(&mut request, IFA_LOCAL, &address_bytes(ip));
        match socket.request(&message(DELETE_ADDRESS, ACKNOWLEDGED, &request), |_, _| {}) {
            Err(SocketError::Rejected { source, .. })
                if source.kind() == std::io::ErrorKind::AddrNotAvailable => {}
            result => result?,
        }
    }
    Ok(())
}

/// The address that has these 4 or 16 bytes.
pub(crate) fn from_bytes(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

/// Pads an address to 16 bytes, for a kernel structure that has room for either family.
pub(crate) fn padded(ip: IpAddr) -> [u8; 16] {
    let (bytes, mut field) = (address_bytes(ip), [0; 16]);
    field[..bytes.len()].copy_from_slice(&bytes);
    field
}

fn link_message(kind: u16, name: &str) -> Vec<u8> {
    let mut request = vec![0; IFINFOMSG_LENGTH];
    push_text(&mut request, IFLA_IFNAME, name);
    message(kind, ACKNOWLEDGED, &request)
}

pub(crate) fn message(kind: u16, flags: u16, body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(Nlmsghdr::len() + body.len()).unwrap_or(0);
    [Nlmsghdr { len, r#type: kind, flags, ..Nlmsghdr::new() }.as_slice(), body].concat()
}
