//! Reads and removes the interface `kube-ipvs0`, with which kube-proxy's mode `ipvs` makes every Service address a local address. Also
//! finds the node's sockets that depend on these addresses.

use std::{collections::BTreeSet, net::IpAddr};

use service_api::address::Family;
use service_netlink::socket::SocketError;

use crate::{
    addresses,
    endpoint::Protocol,
    sockets::{self, OpenSocket},
};

pub(super) const NAME: &str = "kube-ipvs0";

pub(crate) fn has_ipvs_interface() -> bool {
    matches!(addresses::interface_index(NAME), Ok(Some(_)))
}

#[derive(Debug, Default)]
pub(crate) struct Interface {
    index: Option<u32>,
    /// The addresses that are local only because of this interface.
    pub(super) service_ips: BTreeSet<IpAddr>,
    /// The addresses of the other interfaces.
    pub(crate) node_ips: BTreeSet<IpAddr>,
}

impl Interface {
    pub(crate) fn read() -> Result<Self, SocketError> {
        let mut found = Self { index: addresses::interface_index(NAME)?, ..Self::default() };
        for (index, ip) in addresses::by_interface()? {
            let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
            if Some(index) == found.index && !is_link_local {
                found.service_ips.insert(ip);
            } else {
                found.node_ips.insert(ip);
            }
        }
        found.service_ips.retain(|ip| !found.node_ips.contains(ip));
        Ok(found)
    }

    /// Returns the addresses on which kube-proxy may have virtual servers for node ports. The Service addresses are included, because
    /// kube-proxy uses them too if `nodePortAddresses` lists ranges.
    pub(super) fn local_ips(&self) -> BTreeSet<IpAddr> {
        &self.node_ips | &self.service_ips
    }

    /// Removes the unused addresses from the interface, and returns the number of sockets that still need an address.
    ///
    /// An address stays while IPVS or a socket of the node uses it. `withdrawn` holds the external addresses that no Service has any more.
    /// These addresses are removed even if a socket uses them.
    pub(super) fn release(
        &self,
        used_by_ipvs: &BTreeSet<IpAddr>,
        withdrawn: &BTreeSet<IpAddr>,
    ) -> Result<usize, SocketError> {
        let mut unused = &self.service_ips - used_by_ipvs;
        let clients = clients_of(&(&unused - withdrawn));
        for client in &clients {
            unused.remove(&client.local.ip());
        }
        if let Some(index) = self.index {
            addresses::delete_addresses(index, &unused)?;
        }
        abort_clients_of(&unused);
        Ok(clients.len())
    }

    pub(super) fn delete(&self) -> Result<(), SocketError> {
        if self.index.is_some() {
            addresses::delete_interface(NAME)?;
        }
        abort_clients_of(&self.service_ips);
        Ok(())
    }
}

/// The node's own connections to these addresses. A connection to a local address has that address as its source too.
fn clients_of(ips: &BTreeSet<IpAddr>) -> Vec<OpenSocket> {
    if ips.is_empty() {
        return Vec::new();
    }
    [Protocol::Tcp, Protocol::Udp]
        .into_iter()
        .flat_map(|protocol| sockets::list(protocol, Family::V4).chain(sockets::list(protocol, Family::V6)))
        .filter(|socket| socket.local.ip() == socket.remote.ip() && ips.contains(&socket.local.ip()))
        .filter(|socket| socket.state != sockets::TIME_WAIT)
        .collect()
}

/// Aborts the node's connections from the `removed` addresses. A socket whose source address is gone receives nothing, not even a reset.
fn abort_clients_of(removed: &BTreeSet<IpAddr>) {
    for client in clients_of(removed) {
        if let Err(error) = client.abort() {
            tracing::warn!(
                %error,
                address = %client.remote,
                "cannot abort a connection of the node whose source address was removed from {NAME}; restart the client if it hangs"
            );
        }
    }
}
