//! Stale entries of connection tracking: UDP has no connections, so a client that keeps sending is led to an endpoint that is gone
//! until its entry goes.
//!
//! Owns which entries are stale (pure), and a thread that finds and removes them off the sync path. It touches nothing but UDP
//! entries whose destination is a Service's.

mod compat;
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
    endpoint::{Place, Protocol},
    nft::model::Key,
    plan::of_port,
    track::{ServiceInfo, Slices},
};

/// Makes the kernel load connection tracking, which it does on the first request. Returns a warning if that fails.
pub(crate) fn load_module() -> Option<String> {
    let error = netlink::Conntrack::open().and_then(|mut conntrack| conntrack.check()).err()?;
    Some(format!(
        "the kernel lacks CONFIG_NF_CT_NETLINK ({error}), so UDP clients keep sending to removed endpoints; load the module \
         nf_conntrack_netlink, or use another kernel"
    ))
}

/// Where clients send to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Front {
    /// An address and a port.
    Address(IpAddr, u16),
    /// A port of the node's addresses, in a family.
    NodePort(Family, u16),
}

impl Front {
    /// The front of a UDP frontend in a family's table.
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

/// For each front of a Service the endpoints that serve.
pub type Fronts = BTreeMap<Front, BTreeSet<Place>>;

/// An entry: where a client sent to, and who answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flow {
    /// Where the client sent to.
    pub destination: Place,
    /// Who answers.
    pub answers: Place,
}

/// The UDP fronts of a Service with the endpoints that serve, whatever its policies are: a change of policy leaves old flows alone,
/// as it does for TCP.
pub fn fronts(service: &ServiceInfo, slices: Option<&Slices>) -> Fronts {
    let mut fronts = Fronts::new();
    for port in service.ports.iter().filter(|port| port.protocol == Protocol::Udp) {
        for ip in &service.cluster_ips {
            let family = Family::of(*ip);
            let serving: BTreeSet<Place> = (of_port(slices, port, family).into_iter())
                .filter(|(_, endpoint)| endpoint.serving)
                .map(|(place, _)| place)
                .collect();
            let outside = service.external_ips.iter().chain(&service.vips);
            for ip in outside.filter(|ip| Family::of(**ip) == family).chain([ip]) {
                fronts.insert(Front::Address(*ip, port.port), serving.clone());
            }
            if let Some(node_port) = port.node_port {
                fronts.insert(Front::NodePort(family, node_port), serving.clone());
            }
        }
    }
    fronts
}

/// Whether an entry leads from a front to something that does not serve it. `local` are the node's addresses.
pub fn is_stale(flow: &Flow, fronts: &Fronts, local: &BTreeSet<IpAddr>) -> bool {
    is_stale_if(flow, fronts, |ip| local.contains(&ip))
}

/// [`is_stale`], which calls `is_local` only for flows that are stale if their destination is the node.
fn is_stale_if(flow: &Flow, fronts: &Fronts, is_local: impl FnOnce(IpAddr) -> bool) -> bool {
    let to = flow.destination;
    let gone = |front| fronts.get(&front).map(|serving| !serving.contains(&flow.answers));
    gone(Front::Address(to.ip, to.port))
        .unwrap_or_else(|| gone(Front::NodePort(to.family(), to.port)) == Some(true) && is_local(to.ip))
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    fn place(text: &str) -> Place {
        let (ip, port) = text.rsplit_once(':').unwrap();
        Place { ip: ip.parse().unwrap(), port: port.parse().unwrap() }
    }

    fn dns(places: &[&str]) -> Fronts {
        let places: BTreeSet<_> = places.iter().map(|text| place(text)).collect();
        let address = Front::Address("10.96.0.10".parse().unwrap(), 53);
        [(address, places.clone()), (Front::NodePort(Family::V4, 30053), places)].into()
    }

    #[rstest]
    #[case("10.96.0.10:53", "10.1.0.1:53", false)]
    #[case("10.96.0.10:53", "10.1.0.9:53", true)]
    #[case("10.96.0.10:54", "10.1.0.9:53", false)]
    #[case("192.0.2.1:30053", "10.1.0.9:53", true)]
    #[case("8.8.8.8:30053", "8.8.8.8:30053", false)]
    fn an_entry_is_stale_if_who_answers_does_not_serve(
        #[case] to: &str,
        #[case] answers: &str,
        #[case] stale: bool,
    ) {
        let flow = Flow { destination: place(to), answers: place(answers) };
        let local = ["192.0.2.1".parse().unwrap()].into();
        assert_eq!(is_stale(&flow, &dns(&["10.1.0.1:53"]), &local), stale);
    }
}
