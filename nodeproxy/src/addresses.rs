//! The addresses of this machine, over netlink.

use std::net::IpAddr;

use ipnet::IpNet;
use netlink_bindings::{
    builtin::Nlmsghdr,
    rt_addr::{Ifaddrmsg, OpGetaddrDump, Request},
    traits::NetlinkRequest as _,
    utils::push_header,
};
use service_api::address::Family;

use crate::nft::wire::{Socket, SocketError, address_bytes, family_number};

// From `linux/netlink.h` and `linux/rtnetlink.h`.
const DELETE_LINK: u16 = 17;
const GET_ADDRESS: u16 = 22;
const GET_ROUTE: u16 = 26;
const DUMP: u16 = 0x301;
const ACKNOWLEDGED: u16 = 5;
const IFINFOMSG_LENGTH: usize = 16;
const IFLA_IFNAME: u16 = 3;
const RTMSG_LENGTH: usize = 12;
const RTMSG_TYPE: usize = 7;
const RTA_DST: u16 = 1;
const RTN_LOCAL: u8 = 2;

/// All addresses of the network namespace of the calling thread.
pub fn of_interfaces() -> Result<Vec<IpAddr>, SocketError> {
    let request = Request::new().op_getaddr_dump(&Ifaddrmsg::new());
    let mut found = Vec::new();
    Socket::route()?.ask(&message(GET_ADDRESS, DUMP, request.payload()), |_, body| {
        let (_, attrs) = OpGetaddrDump::decode_request(body);
        // Of a point-to-point link the address is the peer's and the local one ours.
        found.extend(attrs.get_local().or_else(|_| attrs.get_address()).ok());
    })?;
    found.sort_unstable();
    found.dedup();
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
    let _ = routes.ask(&message(GET_ROUTE, ACKNOWLEDGED, &request), |_, route| {
        local = route.get(RTMSG_TYPE) == Some(&RTN_LOCAL);
    });
    local
}

/// Deletes an interface, and with it its addresses.
pub(crate) fn delete_interface(name: &str) -> Result<(), SocketError> {
    let mut request = vec![0; IFINFOMSG_LENGTH];
    push_header(&mut request, IFLA_IFNAME, u16::try_from(name.len() + 1).unwrap_or(0));
    request.extend(name.bytes().chain([0]));
    request.resize(request.len().next_multiple_of(4), 0);
    Socket::route()?.ask(&message(DELETE_LINK, ACKNOWLEDGED, &request), |_, _| {})
}

fn message(kind: u16, flags: u16, body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(Nlmsghdr::len() + body.len()).unwrap_or(0);
    [Nlmsghdr { len, r#type: kind, flags, ..Nlmsghdr::new() }.as_slice(), body].concat()
}
