//! Deletes stale conntrack entries. UDP has no connections, so a client that keeps sending is routed to a removed endpoint until its entry
//! is deleted.
//!
//! This module has the pure logic that decides which entries are stale, and a thread that finds and deletes them outside the sync path. It
//! touches only UDP entries whose destination belongs to a Service.

mod netlink;
mod services;
mod worker;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use service_api::address::Family;

pub use services::UdpServices;
pub use worker::Cleaner;

use crate::{
    config::Mode,
    endpoint::{EndpointAddress, Protocol},
    nft::model::Key,
    plan::of_port,
    track::{ServiceInfo, Slices},
};

/// Sends a conntrack request, which makes the kernel load its connection tracking module. Returns a warning if that fails.
pub(crate) fn load_module() -> Option<String> {
    let error = netlink::Conntrack::open().and_then(|mut conntrack| conntrack.check()).err()?;
    Some(format!(
        "the kernel lacks CONFIG_NF_CT_NETLINK ({error}), so UDP clients keep sending to removed endpoints; load the module \
         nf_conntrack_netlink, or use another kernel"
    ))
}

/// The destination to which the clients of a Service send, without its protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum FrontendAddress {
    /// An address and a port.
    Address(IpAddr, u16),
    /// A node port in an IP family.
    NodePort(Family, u16),
}

impl FrontendAddress {
    /// Converts the key of an element in a family's nftables table to a frontend. Returns `None` unless the key describes a UDP frontend.
    pub(crate) const fn of(key: Key, family: Family) -> Option<Self> {
        match key {
            Key::AddressAndPort(ip, Protocol::Udp, port) => Some(Self::Address(ip, port)),
            Key::Port(Protocol::Udp, port) => Some(Self::NodePort(family, port)),
            _ => None,
        }
    }

    const fn port(self) -> u16 {
        let (Self::Address(_, port) | Self::NodePort(_, port)) = self;
        port
    }
}

/// The serving endpoints of each frontend. In this module, a ready endpoint always counts as serving.
pub type UdpFrontends = BTreeMap<FrontendAddress, BTreeSet<EndpointAddress>>;

/// The addresses of a conntrack entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Flow {
    /// The original destination of the client's packets.
    pub(crate) destination: EndpointAddress,
    /// The source of the replies, which is the endpoint after DNAT.
    pub(crate) reply_source: EndpointAddress,
}

/// Returns the UDP frontends of a Service with their serving endpoints. Traffic policies are ignored, so a change of policy does not affect
/// existing flows, just as with TCP.
///
/// In mode `ipvs`, a `Local` policy sends flows to other nodes while this node has no endpoint. The replies from another node do not reach
/// an external client. So once this node has an endpoint again, the flows must move to the local endpoint, as they do with IPVS.
fn frontends(mode: Mode, service: &ServiceInfo, slices: Option<&Slices>) -> UdpFrontends {
    let mut frontends = UdpFrontends::new();
    for port in service.ports.iter().filter(|port| port.protocol == Protocol::Udp) {
        for ip in &service.cluster_ips {
            let family = Family::of(*ip);
            let mut serving = of_port(slices, port, family);
            serving.retain(|_, endpoint| endpoint.keeps_flows());
            let prefers_local =
                mode == Mode::Ipvs && serving.values().any(|endpoint| endpoint.local && endpoint.is_usable());
            let endpoints_for_policy = |is_local: bool| -> BTreeSet<EndpointAddress> {
                let only_local = is_local && prefers_local;
                serving
                    .iter()
                    .filter(|(_, endpoint)| endpoint.local || !only_local)
                    .map(|(address, _)| *address)
                    .collect()
            };
            let external_addresses = service.external_ips.iter().chain(&service.vips);
            for ip in external_addresses.filter(|ip| Family::of(**ip) == family) {
                frontends.insert(
                    FrontendAddress::Address(*ip, port.port),
                    endpoints_for_policy(service.external_local),
                );
            }
            if let Some(node_port) = port.node_port {
                frontends.insert(
                    FrontendAddress::NodePort(family, node_port),
                    endpoints_for_policy(service.external_local),
                );
            }
            frontends.insert(
                FrontendAddress::Address(*ip, port.port),
                endpoints_for_policy(service.internal_local),
            );
        }
    }
    frontends
}

/// Whether a flow is addressed to a frontend, but is routed to none of that frontend's serving endpoints. `is_local` decides whether an
/// address belongs to the node, and is called only when needed.
fn is_stale(flow: &Flow, frontends: &UdpFrontends, is_local: impl FnOnce(IpAddr) -> bool) -> bool {
    let to = flow.destination;
    let is_endpoint_gone =
        |frontend| frontends.get(&frontend).map(|serving| !serving.contains(&flow.reply_source));
    is_endpoint_gone(FrontendAddress::Address(to.ip, to.port)).unwrap_or_else(|| {
        is_endpoint_gone(FrontendAddress::NodePort(to.family(), to.port)) == Some(true) && is_local(to.ip)
    })
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn address(text: &str) -> EndpointAddress {
        let (ip, port) = text.rsplit_once(':').unwrap();
        EndpointAddress { ip: ip.parse().unwrap(), port: port.parse().unwrap() }
    }

    fn dns_frontends(addresses: &[&str]) -> UdpFrontends {
        let addresses: BTreeSet<_> = addresses.iter().map(|text| address(text)).collect();
        let address = FrontendAddress::Address("10.96.0.10".parse().unwrap(), 53);
        [(address, addresses.clone()), (FrontendAddress::NodePort(Family::V4, 30053), addresses)].into()
    }

    #[rstest]
    #[case("10.96.0.10:53", "10.1.0.1:53", false)]
    #[case("10.96.0.10:53", "10.1.0.9:53", true)]
    #[case("10.96.0.10:54", "10.1.0.9:53", false)]
    #[case("192.0.2.1:30053", "10.1.0.9:53", true)]
    #[case("8.8.8.8:30053", "8.8.8.8:30053", false)]
    fn an_entry_is_stale_if_its_reply_source_is_not_a_serving_endpoint(
        #[case] to: &str,
        #[case] reply_source: &str,
        #[case] stale: bool,
    ) {
        let flow = Flow { destination: address(to), reply_source: address(reply_source) };
        let local: [IpAddr; 1] = ["192.0.2.1".parse().unwrap()];
        assert_eq!(is_stale(&flow, &dns_frontends(&["10.1.0.1:53"]), |ip| local.contains(&ip)), stale);
    }
}
