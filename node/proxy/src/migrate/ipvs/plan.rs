//! Decides which virtual servers are kube-proxy's, and what to remove from each, without I/O.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    net::IpAddr,
};

use service_api::address::Family;

use crate::{
    conntrack::FrontendAddress,
    endpoint::{EndpointAddress, Protocol, ServiceKey},
    plan::of_port,
    sync::PlanInputs,
    track::PortInfo,
};

/// A destination to which clients send: a protocol with either an address and port, or a node port.
pub(super) type Frontend = (Protocol, FrontendAddress);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct VirtualServer {
    pub(super) protocol: Protocol,
    pub(super) address: EndpointAddress,
}

impl VirtualServer {
    pub(super) fn as_address(self) -> Frontend {
        (self.protocol, FrontendAddress::Address(self.address.ip, self.address.port))
    }

    fn as_node_port(self) -> Frontend {
        (self.protocol, FrontendAddress::NodePort(self.address.family(), self.address.port))
    }

    pub(super) fn is_node_port(self, frontends: &HashSet<Frontend>, local_ips: &BTreeSet<IpAddr>) -> bool {
        frontends.contains(&self.as_node_port()) && local_ips.contains(&self.address.ip)
    }

    pub(super) fn is_among(self, frontends: &HashSet<Frontend>, local_ips: &BTreeSet<IpAddr>) -> bool {
        frontends.contains(&self.as_address()) || self.is_node_port(frontends, local_ips)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RealServer {
    pub(super) address: EndpointAddress,
    pub(super) weight: u32,
    /// Includes UDP flows and closed connections until they expire.
    pub(super) connections: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    DeleteVirtualServer,
    DeleteRealServer(EndpointAddress),
    /// Sets the weight to zero, so that the real server keeps its connections and gets no new ones.
    SetWeightToZero(EndpointAddress),
}

/// The Service ports by their frontends.
pub(super) struct Services<'a> {
    inputs: PlanInputs<'a>,
    ports: HashMap<Frontend, Vec<(&'a ServiceKey, &'a PortInfo)>>,
}

impl<'a> Services<'a> {
    pub(super) fn new(inputs: PlanInputs<'a>) -> Self {
        let mut ports: HashMap<Frontend, Vec<_>> = HashMap::new();
        for (key, service) in inputs.cluster.services() {
            for port in &service.ports {
                let ips = service.cluster_ips.iter().chain(&service.external_ips).chain(&service.vips);
                let families = service.cluster_ips.iter().copied().map(Family::of);
                let node_ports =
                    families.filter_map(|family| Some(FrontendAddress::NodePort(family, port.node_port?)));
                for frontend in ips.map(|ip| FrontendAddress::Address(*ip, port.port)).chain(node_ports) {
                    ports.entry((port.protocol, frontend)).or_default().push((key, port));
                }
            }
        }
        Self { inputs, ports }
    }

    pub(super) fn frontends(&self) -> impl Iterator<Item = Frontend> {
        self.ports.keys().copied()
    }

    /// Returns the addresses in `ips` that no Service has.
    pub(super) fn unclaimed(&self, mut ips: BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
        for (_, frontend) in self.frontends() {
            if let FrontendAddress::Address(ip, _) = frontend {
                ips.remove(&ip);
            }
        }
        ips
    }

    /// The endpoints that still serve the address of a virtual server.
    pub(super) fn endpoints(&self, server: VirtualServer) -> BTreeSet<EndpointAddress> {
        let PlanInputs { cluster, node, settings } = self.inputs;
        let family = server.address.family();
        let ports = self.ports.get(&server.as_address()).or_else(|| {
            let is_served =
                node.node_port_ips(settings, family).is_none_or(|ips| ips.contains(&server.address.ip));
            self.ports.get(&server.as_node_port()).filter(|_| is_served)
        });
        let endpoints =
            ports.into_iter().flatten().flat_map(|(key, port)| of_port(cluster.slices(key), port, family));
        endpoints.filter(|(_, endpoint)| endpoint.keeps_flows()).map(|(address, _)| address).collect()
    }
}

/// Returns the changes to make to one virtual server, and the number of connections that the server has afterwards.
///
/// A real server that is still an endpoint keeps its weight, because a returning kube-proxy restores weights only in its first sync.
pub(super) fn drain(
    protocol: Protocol,
    real_servers: &[RealServer],
    endpoints: &BTreeSet<EndpointAddress>,
) -> (Vec<Change>, u32) {
    let (mut changes, mut connections) = (Vec::new(), 0);
    for real in real_servers {
        let is_removed = !endpoints.contains(&real.address);
        // A UDP flow never closes by itself, so it must be moved off a removed endpoint.
        if is_removed && (protocol == Protocol::Udp || real.connections == 0) {
            changes.push(Change::DeleteRealServer(real.address));
            continue;
        }
        if is_removed && real.weight > 0 {
            changes.push(Change::SetWeightToZero(real.address));
        }
        connections += real.connections;
    }
    if connections == 0 {
        changes = vec![Change::DeleteVirtualServer];
    }
    (changes, connections)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const CURRENT: EndpointAddress = EndpointAddress { ip: IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)), port: 80 };
    const REMOVED: EndpointAddress = EndpointAddress { port: 81, ..CURRENT };

    #[rstest::rstest]
    #[case::idle(Protocol::Tcp, [0, 0], Change::DeleteVirtualServer, 0)]
    #[case::idle_endpoint(Protocol::Tcp, [2, 0], Change::DeleteRealServer(REMOVED), 2)]
    #[case::tcp_continues(Protocol::Tcp, [2, 3], Change::SetWeightToZero(REMOVED), 5)]
    #[case::udp_moves(Protocol::Udp, [2, 3], Change::DeleteRealServer(REMOVED), 2)]
    #[case::last_udp_flow(Protocol::Udp, [0, 3], Change::DeleteVirtualServer, 0)]
    fn drain_keeps_a_server_only_while_it_has_connections(
        #[case] protocol: Protocol,
        #[case] connections: [u32; 2],
        #[case] change: Change,
        #[case] remaining: u32,
    ) {
        let real_servers = [(CURRENT, connections[0]), (REMOVED, connections[1])]
            .map(|(address, connections)| RealServer { address, weight: 1, connections });
        assert_eq!(drain(protocol, &real_servers, &[CURRENT].into()), (vec![change], remaining));
    }
}
