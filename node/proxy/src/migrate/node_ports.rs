//! Finds the addresses on which node ports stop working when this proxy replaces kube-proxy.

use std::net::IpAddr;

use service_api::address::Family;
use service_netlink::message::family_number;

use super::{
    firewall::read_legacy,
    ipvs,
    matches::Match,
    netlink,
    plan::{Jump, KUBE_NODEPORTS},
};
use crate::{addresses, endpoint::Protocol, sync::PlanInputs};

pub(crate) const CLOSED_ADDRESSES: &str = "node ports will stop working on addresses where the previous rules served them; to keep \
    the node ports working, use kube-proxy's configuration file, or --proxy-mode=iptables with kube-proxy's --nodeport-addresses";

/// Returns the addresses that will lose their node ports, as text, or `None` if there is no such address. `localhost` is whether this proxy
/// serves node ports on 127.0.0.1.
pub(crate) async fn closed_addresses(
    families: &[Family],
    inputs: PlanInputs<'_>,
    localhost: bool,
) -> Option<String> {
    let interfaces = addresses::of_interfaces().unwrap_or_default();
    let ipvs_node_port_ips = ipvs::usage().unwrap_or_default().node_port_ips;
    let mut lost = Vec::new();
    for &family in families {
        let mut jumps = node_port_jumps(netlink::read_chain(family_number(family), "nat", "KUBE-SERVICES"));
        jumps.extend(node_port_jumps(
            read_legacy(family, "nat").await.ok().flatten().unwrap_or_default().jumps,
        ));
        let was_served = |ip: &IpAddr| {
            let is_usable = !matches!(ip, IpAddr::V6(ip) if ip.is_loopback() || ip.is_unicast_link_local());
            let admits =
                |matches: &Vec<Match>| !matches.iter().any(|test| test.excludes(Protocol::Tcp, *ip, 0, &[]));
            ipvs_node_port_ips.contains(ip) || (is_usable && jumps.iter().any(admits))
        };
        let served_ips = inputs.node.node_port_ips(inputs.settings, family);
        let kept = |ip: &IpAddr| {
            if ip.is_loopback() { localhost } else { served_ips.as_ref().is_none_or(|ips| ips.contains(ip)) }
        };
        let local = interfaces.iter().filter(|ip| Family::of(**ip) == family);
        lost.extend(local.filter(|ip| was_served(ip) && !kept(ip)).map(IpAddr::to_string));
    }
    (!lost.is_empty()).then(|| lost.join(", "))
}

/// The matches of each rule that leads to the node ports.
fn node_port_jumps<Id>(rules: Vec<Jump<Id>>) -> Vec<Vec<Match>> {
    rules.into_iter().filter(|rule| rule.target == KUBE_NODEPORTS).map(|rule| rule.matches).collect()
}
