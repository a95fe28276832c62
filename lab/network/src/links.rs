//! Links, addresses and routes of one network namespace.

use std::{io, net::IpAddr};

use futures::TryStreamExt as _;
use ipnet::IpNet;
use rtnetlink::{
    Handle, LinkBridge, LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder, new_connection,
    packet_route::{
        AddressFamily,
        address::AddressHeaderFlags,
        link::{InfoData, InfoKind, InfoVeth},
        route::{RouteAddress, RouteAttribute, RouteMessage, RouteScope},
    },
};
use tokio::task::AbortHandle;

use crate::{error::NetworkError, namespace::Namespace};

/// A netlink connection to one network namespace.
#[derive(Debug)]
pub(crate) struct Links {
    handle: Handle,
    connection: AbortHandle,
}

impl Drop for Links {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

fn link_error(what: impl Into<String>) -> impl FnOnce(rtnetlink::Error) -> NetworkError {
    |source| NetworkError::Link { what: what.into(), source: Box::new(source) }
}

impl Links {
    /// Opens a connection in the calling thread's namespace, which is normally the host's namespace.
    pub(crate) fn of_current_thread() -> io::Result<Self> {
        let (connection, handle, _) = new_connection()?;
        Ok(Self { handle, connection: tokio::spawn(connection).abort_handle() })
    }

    /// Opens a connection in `namespace`.
    pub(crate) fn of(namespace: &Namespace) -> Result<Self, NetworkError> {
        let runtime = tokio::runtime::Handle::current();
        let open = || {
            let _runtime = runtime.enter();
            Self::of_current_thread()
        };
        namespace
            .within(open)
            .map_err(|source| NetworkError::Namespace { name: namespace.name().to_owned(), source })
    }

    /// Returns the interface index of a link.
    pub(crate) async fn index(&self, name: &str) -> Result<u32, NetworkError> {
        let found = self.handle.link().dump().match_name(name).execute().try_next().await;
        let link = found.map_err(link_error(format!("link {name}")))?;
        link.map(|link| link.header.index).ok_or_else(|| NetworkError::Link {
            what: format!("link {name}"),
            source: Box::new(rtnetlink::Error::RequestFailed),
        })
    }

    /// Creates a bridge, brings it up and returns its index.
    pub(crate) async fn create_bridge(&self, name: &str) -> Result<u32, NetworkError> {
        let message = LinkBridge::new(name).up().build();
        self.handle.link().add(message).execute().await.map_err(link_error(format!("bridge {name}")))?;
        self.index(name).await
    }

    /// Creates a veth pair and returns the index of the local end. That end is up and optionally attached to a bridge. The other end is
    /// `eth0` in the namespace `peer_namespace`.
    pub(crate) async fn create_veth_pair(
        &self,
        name: &str,
        peer_namespace: &Namespace,
        bridge: Option<u32>,
    ) -> Result<u32, NetworkError> {
        let peer =
            LinkMessageBuilder::<LinkUnspec>::new().name("eth0").setns_by_fd(peer_namespace.fd()).build();
        let mut message = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
            .name(name)
            .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer)]))
            .up();
        if let Some(bridge) = bridge {
            message = message.controller(bridge);
        }
        let created = self.handle.link().add(message.build()).execute().await;
        created.map_err(link_error(format!("link {name} to {}", peer_namespace.name())))?;
        self.index(name).await
    }

    /// Brings a link up and returns its index.
    pub(crate) async fn bring_up(&self, name: &str) -> Result<u32, NetworkError> {
        let index = self.index(name).await?;
        let message = LinkUnspec::new_with_ifindex(index).up().build();
        self.handle.link().set(message).execute().await.map_err(link_error(format!("link {name}")))?;
        Ok(index)
    }

    /// Removes a link.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), NetworkError> {
        let index = self.index(name).await?;
        self.handle.link().del_ifindex(index).execute().await.map_err(link_error(format!("link {name}")))
    }

    /// Adds an address to a link.
    pub(crate) async fn add_address(
        &self,
        link: u32,
        ip: IpAddr,
        prefix_len: u8,
    ) -> Result<(), NetworkError> {
        let mut request = self.handle.address().add_ip(link, ip, prefix_len);
        if ip.is_ipv6() {
            // The address is unique, so skip duplicate address detection. Sockets can then bind to it immediately.
            request.message_mut().header.flags |= AddressHeaderFlags::NoDad;
        }
        request.execute().await.map_err(link_error(format!("address {ip}/{prefix_len}")))
    }

    /// Adds a route to a network, either directly over a link or through the gateway `next_hop`.
    pub(crate) async fn add_route(
        &self,
        network: IpNet,
        link: u32,
        next_hop: Option<IpAddr>,
    ) -> Result<(), NetworkError> {
        let mut route = RouteMessageBuilder::<IpAddr>::new_static()
            .output_interface(link)
            .destination_prefix(network.network(), network.prefix_len());
        match next_hop {
            Some(next_hop) => route = route.gateway(next_hop),
            // Another route may use this destination as its gateway, and the kernel accepts a gateway only if its route has link scope.
            None => route = route.scope(RouteScope::Link),
        }
        let added = self.handle.route().add(route.build()).execute().await;
        added.map_err(link_error(format!("route to {network}")))
    }

    /// Returns the destinations of all routes, in both IP families.
    pub(crate) async fn route_destinations(&self) -> Result<Vec<IpNet>, NetworkError> {
        let mut all = Vec::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut routes = std::pin::pin!(self.handle.route().dump().match_family(family).execute());
            while let Some(route) = routes.try_next().await.map_err(link_error("host routes"))? {
                all.extend(destination(&route));
            }
        }
        Ok(all)
    }
}

fn destination(route: &RouteMessage) -> Option<IpNet> {
    let ip = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(ip)) => Some(IpAddr::V4(*ip)),
        RouteAttribute::Destination(RouteAddress::Inet6(ip)) => Some(IpAddr::V6(*ip)),
        _ => None,
    })?;
    // Multicast and link-local routes cannot conflict with the lab's networks.
    let cannot_conflict = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()) || ip.is_multicast();
    IpNet::new(ip, route.header.destination_prefix_length).ok().filter(|_| !cannot_conflict)
}
