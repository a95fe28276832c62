//! Watches the node's Ethernet interfaces, and its routes to subnets and gateways.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use ipnet::IpNet;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::libc::ARPHRD_ETHER;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, SockaddrStorage};
use rtnetlink::packet_core::{NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteType};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::{Handle, MulticastGroup, RouteMessageBuilder};
use tokio::sync::mpsc::UnboundedSender;

use super::messages::Input;
use crate::plan::interfaces::Interface;
use crate::plan::model::{LinkId, Mac};

/// The shortest time between two readings of the interfaces and routes. Each new pod causes several netlink notifications.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(50);

/// Sends the interfaces immediately and whenever they change. Returns only on an error.
pub(crate) async fn follow_interfaces(inputs: &UnboundedSender<Input>) -> io::Result<()> {
    use MulticastGroup::{Ipv4Ifaddr, Ipv4Route, Ipv6Ifaddr, Ipv6Route, Link};
    let (listener, _handle, notifications) =
        rtnetlink::new_multicast_connection(&[Link, Ipv4Ifaddr, Ipv6Ifaddr, Ipv4Route, Ipv6Route])?;
    // Requests have their own socket, so that a flood of notifications cannot displace a reply.
    let (requests, handle, _) = rtnetlink::new_connection()?;
    let mut changes = notifications.filter(|(message, _)| std::future::ready(is_relevant(message)));
    let follow = async {
        let mut last_sent = None;
        loop {
            let routes = routes(&handle).await.map_err(io::Error::other)?;
            let duplicates = duplicate_addresses(&handle).await.map_err(io::Error::other)?;
            let interfaces = read_interfaces(&routes, &duplicates)?;
            if last_sent.as_ref() != Some(&interfaces) {
                // A send error can be ignored: if the packet thread has exited, that thread's result reports the cause.
                let _ = inputs.send(Input::Interfaces(last_sent.insert(interfaces).clone()));
            }
            tokio::time::sleep(MIN_READ_INTERVAL).await;
            changes.next().await.ok_or(io::ErrorKind::BrokenPipe)?;
            while let Some(Some(_)) = changes.next().now_or_never() {}
        }
    };
    tokio::select! {
        result = follow => result,
        () = listener => Err(io::ErrorKind::BrokenPipe.into()),
        () = requests => Err(io::ErrorKind::BrokenPipe.into()),
    }
}

fn is_relevant(message: &NetlinkMessage<RouteNetlinkMessage>) -> bool {
    match &message.payload {
        NetlinkPayload::InnerMessage(
            RouteNetlinkMessage::NewRoute(route) | RouteNetlinkMessage::DelRoute(route),
        ) => is_default(route) || subnet_route(route).is_some(),
        _ => true,
    }
}

fn is_main_table_unicast(RouteMessage { header, .. }: &RouteMessage) -> bool {
    header.table == RouteHeader::RT_TABLE_MAIN && header.kind == RouteType::Unicast
}

fn is_default(route: &RouteMessage) -> bool {
    is_main_table_unicast(route) && route.header.destination_prefix_length == 0
}

fn ip_of(address: &RouteAddress) -> Option<IpAddr> {
    match *address {
        RouteAddress::Inet(address) => Some(address.into()),
        RouteAddress::Inet6(address) => Some(address.into()),
        _ => None,
    }
}

/// Returns the destination and interface of a route, if the route leads to a subnet without using a gateway.
fn subnet_route(route: &RouteMessage) -> Option<(IpNet, LinkId)> {
    let mut destination = None;
    let mut link = None;
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(address) => destination = ip_of(address),
            RouteAttribute::Oif(index) => link = Some(*index),
            RouteAttribute::Gateway(_) | RouteAttribute::Via(_) => return None,
            _ => {}
        }
    }
    let subnet = IpNet::new(destination?, route.header.destination_prefix_length).ok()?;
    // Host routes are ignored, because network plugins add such a route for each pod.
    (is_main_table_unicast(route) && subnet.prefix_len() < subnet.max_prefix_len()).then_some((subnet, link?))
}

/// The relevant routes of the main table.
#[derive(Default)]
struct Routes {
    /// The interfaces and next hops of the default routes. In each IP family, only the route with the lowest metric is used.
    default: Vec<(LinkId, IpAddr)>,
    /// The interface that the kernel uses for each subnet.
    subnets: BTreeMap<IpNet, LinkId>,
}

async fn routes(handle: &Handle) -> Result<Routes, rtnetlink::Error> {
    let families = [
        (RouteMessageBuilder::<Ipv4Addr>::new().build(), IpAddr::from(Ipv4Addr::UNSPECIFIED)),
        (RouteMessageBuilder::<Ipv6Addr>::new().build(), IpAddr::from(Ipv6Addr::UNSPECIFIED)),
    ];
    let mut found = Routes::default();
    for (request, unspecified) in families {
        let family = request.header.address_family;
        // A kernel without IPv6 responds with the routes of all other families.
        let is_wanted = |route: &RouteMessage| {
            let is_used = is_default(route) || subnet_route(route).is_some();
            std::future::ready(is_used && route.header.address_family == family)
        };
        let routes: Vec<_> =
            handle.route().get(request).execute().try_filter(is_wanted).try_collect().await?;
        // The kernel lists the routes to one destination in its order of preference.
        for (subnet, link) in routes.iter().filter_map(subnet_route) {
            found.subnets.entry(subnet).or_insert(link);
        }
        let metric = |route: &&RouteMessage| {
            route.attributes.iter().find_map(|attribute| {
                if let RouteAttribute::Priority(metric) = attribute { Some(*metric) } else { None }
            })
        };
        let gateway = |attributes: &[RouteAttribute]| {
            let found = attributes.iter().find_map(|attribute| match attribute {
                RouteAttribute::Gateway(address) => ip_of(address),
                _ => None,
            });
            found.unwrap_or(unspecified)
        };
        let Some(route) = routes.iter().filter(|route| is_default(route)).min_by_key(metric) else {
            continue;
        };
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Oif(index) => found.default.push((*index, gateway(&route.attributes))),
                RouteAttribute::MultiPath(paths) => {
                    found
                        .default
                        .extend(paths.iter().map(|path| (path.interface_index, gateway(&path.attributes))));
                }
                _ => {}
            }
        }
    }
    Ok(found)
}

/// Returns the IPv6 addresses that failed duplicate address detection. `getifaddrs` does not report that.
async fn duplicate_addresses(handle: &Handle) -> Result<Vec<(LinkId, IpAddr)>, rtnetlink::Error> {
    let duplicate = |AddressMessage { header, attributes, .. }| {
        attributes.iter().find_map(|attribute| match attribute {
            AddressAttribute::Address(address) if header.flags.contains(AddressHeaderFlags::Dadfailed) => {
                Some((header.index, *address))
            }
            _ => None,
        })
    };
    let mut request = handle.address().get();
    request.message_mut().header.family = AddressFamily::Inet6;
    request.execute().try_filter_map(|message| std::future::ready(Ok(duplicate(message)))).try_collect().await
}

fn read_interfaces(
    routes: &Routes,
    duplicates: &[(LinkId, IpAddr)],
) -> io::Result<Vec<(Interface, LinkAddr)>> {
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
        };
        Some((interface, link))
    });
    Ok(interfaces.collect())
}

fn subnet(entry: &InterfaceAddress) -> Option<IpNet> {
    let ip = |address: &SockaddrStorage| {
        let ipv4 = address.as_sockaddr_in().map(|address| IpAddr::from(address.ip()));
        ipv4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))
    };
    IpNet::with_netmask(ip(entry.address.as_ref()?)?, ip(entry.netmask.as_ref()?)?).ok()
}
