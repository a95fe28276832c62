//! What keeps the proxy from serving its node, although it can write rules. Pure.

use std::net::IpAddr;

use service_api::address::Family;

use crate::{config::NodePortAddresses, sync::Known};

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum NodeProblem {
    #[error(
        "the Node was not found; node ports and Local traffic policies may not work; check --hostname-override"
    )]
    NotFound,
    #[error("the Node has no address; node ports are unreachable until it has one")]
    NoAddress,
    #[error(
        "no {0} address of this node is selected for node ports, so they are unreachable; check --nodeport-addresses \
         (nodePortAddresses)"
    )]
    NoSelectedAddress(Family),
    #[error(
        "the Node lists no {0} address, so {0} node ports are closed, whereas kube-proxy serves them on all addresses; add \
         the address to the kubelet's --node-ip, or pass --nodeport-addresses=primary,{range}",
        range = if *.0 == Family::V4 { "0.0.0.0/0" } else { "::/0" }
    )]
    UnlistedFamily(Family),
}

impl NodeProblem {
    /// Call it only once Nodes have been listed.
    pub(super) fn of(known: Known<'_>) -> Option<Self> {
        let Known { cluster, node, settings } = known;
        if cluster.node().is_none() {
            return Some(Self::NotFound);
        }
        let Some(address) = node.info.addresses.first() else {
            return (settings.node_port_addresses == NodePortAddresses::Primary).then_some(Self::NoAddress);
        };
        if settings.node_port_addresses == NodePortAddresses::Primary {
            let mut unlisted =
                [Family::V4, Family::V6].into_iter().filter(|family| node.info.primary(*family).is_none());
            return unlisted.find(|family| could_serve_node_ports(known, *family)).map(Self::UnlistedFamily);
        }
        let family = Family::of(*address);
        node.node_port_ips(settings, family)?.is_empty().then_some(Self::NoSelectedAddress(family))
    }

    /// Whether the proxy is not ready. An operator may select no address on purpose, to have node ports only on some nodes.
    pub(super) const fn fails_readiness(self) -> bool {
        matches!(self, Self::NotFound | Self::NoAddress)
    }
}

/// Whether the machine has a routable address of this family, and a Service has a node port in it.
fn could_serve_node_ports(Known { cluster, node, .. }: Known<'_>, family: Family) -> bool {
    let is_routable =
        |ip: &IpAddr| !ip.is_loopback() && !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    node.interfaces.iter().any(|ip| Family::of(*ip) == family && is_routable(ip))
        && cluster.has_services(family)
        && cluster.services().any(|(_, service)| {
            service.cluster_ip(family).is_some() && service.ports.iter().any(|port| port.node_port.is_some())
        })
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::{from_value, json};

    use super::*;
    use crate::{
        config::{NodeView, RuleSettings},
        track::{Cluster, Seen},
    };

    #[rstest]
    #[case::ipv6("192.0.2.1", "fd00::1", "fd00:96::1", Some(30080), Some("=primary,::/0"))]
    #[case::ipv4("fd00::1", "192.0.2.1", "10.96.0.1", Some(30080), Some("=primary,0.0.0.0/0"))]
    #[case::listed("fd00::1", "fd00::1", "fd00:96::1", Some(30080), None)]
    #[case::link_local("192.0.2.1", "fe80::1", "fd00:96::1", Some(30080), None)]
    #[case::no_service("192.0.2.1", "fd00::1", "10.96.0.1", Some(30080), None)]
    #[case::no_node_port("192.0.2.1", "fd00::1", "fd00:96::1", None, None)]
    fn node_ports_of_a_family_that_the_node_does_not_list_are_reported(
        #[case] listed: &str,
        #[case] interface: IpAddr,
        #[case] cluster_ip: &str,
        #[case] node_port: Option<u16>,
        #[case] advice: Option<&str>,
    ) {
        let status = json!({"addresses": [{"type": "InternalIP", "address": listed}]});
        let spec = json!({"clusterIP": cluster_ip, "ports": [{"port": 80, "nodePort": node_port}]});
        let service = json!({"metadata": {"namespace": "demo", "name": "web"}, "spec": spec});
        let mut cluster = Cluster::new("one");
        cluster.on_node(Seen::Object(
            from_value(json!({"metadata": {"name": "one"}, "status": status})).unwrap(),
        ));
        cluster.on_service(Seen::Object(from_value(service).unwrap()));
        let node = NodeView { info: cluster.node().unwrap().clone(), interfaces: vec![interface] };

        let problem =
            NodeProblem::of(Known { cluster: &cluster, node: &node, settings: &RuleSettings::default() });
        assert_eq!(problem.is_some(), advice.is_some(), "{problem:?}");
        if let Some((problem, advice)) = problem.zip(advice) {
            assert!(problem.to_string().ends_with(advice), "{problem}");
            assert!(!problem.fails_readiness());
        }
    }
}
