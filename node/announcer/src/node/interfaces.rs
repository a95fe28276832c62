//! Watches the node's Ethernet interfaces, and its routes to subnets and gateways.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use ipnet::IpNet;
use netlink_bindings::rt_addr::{Ifaddrmsg, OpGetaddrDump};
use netlink_bindings::rt_route::{OpGetrouteDump, Rtmsg};
use netlink_bindings::utils::find_attr;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::libc::{
    ARPHRD_ETHER, IFA_F_DADFAILED, RT_TABLE_MAIN, RTA_GATEWAY, RTM_DELROUTE, RTM_GETADDR, RTM_GETROUTE,
    RTM_NEWROUTE, RTMGRP_IPV4_IFADDR, RTMGRP_IPV4_ROUTE, RTMGRP_IPV6_IFADDR, RTMGRP_IPV6_ROUTE, RTMGRP_LINK,
    RTN_UNICAST, RTNLGRP_IPV4_NETCONF,
};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, SockaddrStorage};
use service_api::address::Family;
use service_netlink::attributes::{address_of, items};
use service_netlink::message::{DUMP, family_number, message};
use service_netlink::socket::{Socket, SocketError, Subsystem};
use tokio::sync::mpsc::UnboundedSender;

use super::messages::Input;
use crate::plan::interfaces::Interface;
use crate::plan::model::{LinkId, Mac};

/// The shortest time between two readings of the interfaces and routes. Each new pod causes several netlink notifications.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(50);
/// The attribute for a gateway of another IP family, from `linux/rtnetlink.h`.
const RTA_VIA: u16 = 18;

/// Sends the interfaces immediately and whenever they change. Returns only on an error.
pub(crate) async fn follow_interfaces(inputs: &UnboundedSender<Input>) -> io::Result<()> {
    let groups =
        RTMGRP_LINK | RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR | RTMGRP_IPV4_ROUTE | RTMGRP_IPV6_ROUTE;
    let sysctls = 1 << (RTNLGRP_IPV4_NETCONF - 1);
    let mut listener = Socket::subscribe(Subsystem::Route, groups.cast_unsigned() | sysctls)?;
    let notifications = listener.notifications()?;
    let mut last_sent = None;
    loop {
        let interfaces = tokio::task::spawn_blocking(read_interfaces).await??;
        // On these links, any route decides whether clients are accepted.
        let filtered: BTreeSet<LinkId> = (interfaces.iter().map(|(interface, _)| interface))
            .filter(|interface| interface.has_rp_filter)
            .filter(|interface| !interface.subnets.iter().any(|subnet| subnet.addr().is_ipv4()))
            .map(|interface| interface.index)
            .collect();
        let is_relevant = |route: Route| match route {
            Route::OtherIpv4(links) => !links.is_disjoint(&filtered),
            Route::Default { .. } | Route::Subnet(..) => true,
        };
        if last_sent.as_ref() != Some(&interfaces) {
            // A send error can be ignored: if the packet thread has exited, that thread's result reports the cause.
            let _ = inputs.send(Input::Interfaces(last_sent.insert(interfaces).clone()));
        }
        tokio::time::sleep(MIN_READ_INTERVAL).await;
        let mut has_changed = false;
        while !has_changed {
            notifications.readable().await;
            let is_complete = listener.drain(|head, body| {
                has_changed |= !matches!(head.r#type, RTM_NEWROUTE | RTM_DELROUTE)
                    || Route::parse(body).is_some_and(is_relevant);
            })?;
            has_changed |= !is_complete;
        }
    }
}

/// A relevant route. All but `OtherIpv4` are in the main table.
enum Route {
    /// A default route, with the interface and the next hop of each of its paths.
    Default { family: u8, metric: Option<u32>, paths: Vec<(LinkId, IpAddr)> },
    /// A route that leads to a subnet without using a gateway.
    Subnet(IpNet, LinkId),
    /// The interfaces of any other IPv4 route, such as one through a gateway, or one for policy routing.
    OtherIpv4(BTreeSet<LinkId>),
}

impl Route {
    fn parse(body: &[u8]) -> Option<Self> {
        let (header, attrs) = OpGetrouteDump::decode_request(body);
        if header.rtm_type != RTN_UNICAST {
            return None;
        }
        let is_main = header.rtm_table == RT_TABLE_MAIN;
        if is_main && header.rtm_dst_len > 0 {
            let subnet = IpNet::new(attrs.get_dst().ok()?, header.rtm_dst_len).ok()?;
            let has_gateway =
                [RTA_GATEWAY, RTA_VIA].iter().any(|kind| find_attr(attrs.get_buf(), *kind).is_some());
            // A host route is not a subnet, because network plugins add such a route for each pod.
            if !has_gateway && subnet.prefix_len() < subnet.max_prefix_len() {
                return Some(Self::Subnet(subnet, attrs.get_oif().ok()?));
            }
        }
        let is_ipv4 = header.rtm_family == family_number(Family::V4);
        let unspecified = if is_ipv4 { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let gateway = |attrs| find_attr(attrs, RTA_GATEWAY).and_then(address_of).unwrap_or(unspecified);
        // Each of several paths is framed like an attribute, and holds the index of its interface before its own attributes.
        let several = items(attrs.get_multipath().unwrap_or_default()).filter_map(<[u8]>::split_first_chunk);
        let several = several.map(|(link, attrs)| (u32::from_ne_bytes(*link), gateway(attrs)));
        let only = attrs.get_oif().ok().map(|link| (link, gateway(attrs.get_buf())));
        if !is_main || header.rtm_dst_len > 0 {
            return is_ipv4.then(|| Self::OtherIpv4(several.chain(only).map(|(link, _)| link).collect()));
        }
        let paths = several.chain(only).collect();
        Some(Self::Default { family: header.rtm_family, metric: attrs.get_priority().ok(), paths })
    }
}

/// The relevant routes.
#[derive(Default)]
struct Routes {
    /// The interfaces and next hops of the default routes. In each IP family, only the route with the lowest metric is used.
    default: Vec<(LinkId, IpAddr)>,
    /// The interface that the kernel uses for each subnet.
    subnets: BTreeMap<IpNet, LinkId>,
    /// The interfaces of the other IPv4 routes.
    other_ipv4: BTreeSet<LinkId>,
}

/// Passes each object of a dump to `each`. A change may interrupt the dump, but its notification then causes another reading.
fn dump(socket: &mut Socket, kind: u16, header: &[u8], each: impl FnMut(&[u8])) -> Result<(), SocketError> {
    match socket.request(&message(kind, DUMP, header, |_| {}), each) {
        Err(SocketError::Disturbed) => Ok(()),
        result => result,
    }
}

fn routes(socket: &mut Socket) -> Result<Routes, SocketError> {
    let mut found = Routes::default();
    for rtm_family in [Family::V4, Family::V6].map(family_number) {
        let mut defaults = Vec::new();
        dump(
            socket,
            RTM_GETROUTE,
            Rtmsg { rtm_family, ..Rtmsg::new() }.as_slice(),
            |body| match Route::parse(body) {
                // The kernel lists the routes to one destination in its order of preference.
                Some(Route::Subnet(subnet, link)) => _ = found.subnets.entry(subnet).or_insert(link),
                Some(Route::OtherIpv4(links)) => found.other_ipv4.extend(links),
                // A kernel without IPv6 responds with the routes of all other families.
                Some(Route::Default { family, metric, paths }) if family == rtm_family => {
                    defaults.push((metric, paths));
                }
                _ => {}
            },
        )?;
        found.default.extend(defaults.into_iter().min_by_key(|(metric, _)| *metric).unwrap_or_default().1);
    }
    Ok(found)
}

/// Returns the IPv6 addresses that failed duplicate address detection. `getifaddrs` does not report that.
fn duplicate_addresses(socket: &mut Socket) -> Result<Vec<(LinkId, IpAddr)>, SocketError> {
    let (ipv6, mut found) =
        (Ifaddrmsg { ifa_family: family_number(Family::V6), ..Ifaddrmsg::new() }, Vec::new());
    dump(socket, RTM_GETADDR, ipv6.as_slice(), |body| {
        let (header, attrs) = OpGetaddrDump::decode_request(body);
        if u32::from(header.ifa_flags) & IFA_F_DADFAILED != 0 {
            found.extend(attrs.get_address().map(|address| (header.ifa_index, address)));
        }
    })?;
    Ok(found)
}

fn read_interfaces() -> io::Result<Vec<(Interface, LinkAddr)>> {
    let mut socket = Socket::open(Subsystem::Route)?;
    let (routes, duplicates) = (routes(&mut socket)?, duplicate_addresses(&mut socket)?);
    let entries: Vec<InterfaceAddress> = getifaddrs()?.collect();
    let mut subnets: BTreeMap<&str, Vec<IpNet>> = BTreeMap::new();
    for entry in &entries {
        // An IPv4 address may have a label such as `eth0:1` in place of the name.
        let name = entry.interface_name.split(':').next().unwrap_or_default();
        subnets.entry(name).or_default().extend(subnet(entry));
    }
    let interfaces = entries.iter().filter_map(|entry| {
        let link = *entry.address.as_ref()?.as_link_addr()?;
        if link.hatype() != ARPHRD_ETHER || entry.flags.contains(InterfaceFlags::IFF_NOARP) {
            return None;
        }
        let index = link.ifindex().try_into().ok()?;
        let routed_subnets = routes.subnets.iter().filter(|(_, link)| **link == index);
        let interface = Interface {
            index,
            name: entry.interface_name.clone(),
            mac: Mac(link.addr()?),
            has_carrier: entry.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING),
            subnets: subnets.remove(&*entry.interface_name).unwrap_or_default(),
            duplicates: duplicates.iter().filter(|(link, _)| *link == index).map(|(_, own)| *own).collect(),
            routed_subnets: routed_subnets.map(|(subnet, _)| *subnet).collect(),
            gateways: routes.default.iter().filter(|(link, _)| *link == index).map(|(_, hop)| *hop).collect(),
            has_other_ipv4_route: routes.other_ipv4.contains(&index),
            has_rp_filter: has_rp_filter("all") || has_rp_filter(&entry.interface_name),
        };
        Some((interface, link))
    });
    Ok(interfaces.collect())
}

fn has_rp_filter(name: &str) -> bool {
    let mode = std::fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{name}/rp_filter"));
    mode.is_ok_and(|mode| mode.trim() != "0")
}

fn subnet(entry: &InterfaceAddress) -> Option<IpNet> {
    let ip = |address: &SockaddrStorage| {
        let ipv4 = address.as_sockaddr_in().map(|address| IpAddr::from(address.ip()));
        ipv4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))
    };
    IpNet::with_netmask(ip(entry.address.as_ref()?)?, ip(entry.netmask.as_ref()?)?).ok()
}
