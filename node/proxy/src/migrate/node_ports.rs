//! Finds the addresses on which node ports stop working when this proxy replaces kube-proxy.

use std::net::IpAddr;

use service_api::address::Family;

use super::{firewall::read_legacy, ipvs, netlink, plan::Destination};
use crate::{addresses, sync::PlanInputs};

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
        let mut previous_destinations = netlink::node_port_destinations(family).unwrap_or_default();
        previous_destinations.extend(ipvs_node_port_ips.iter().copied().map(Destination::Address));
        if let Ok(Some(nat)) = read_legacy(family, "nat").await {
            let jumps = nat.rules_of("KUBE-SERVICES").filter(|jump| jump.target == "KUBE-NODEPORTS");
            previous_destinations.extend(jumps.filter_map(|jump| parse_destination(&jump.id)));
        }
        let served_ips = inputs.node.node_port_ips(inputs.settings, family);
        let kept = |ip: &IpAddr| {
            if ip.is_loopback() { localhost } else { served_ips.as_ref().is_none_or(|ips| ips.contains(ip)) }
        };
        let local = interfaces.iter().filter(|ip| Family::of(**ip) == family);
        lost.extend(
            local
                .filter(|ip| previous_destinations.iter().any(|to| to.covers(**ip)) && !kept(ip))
                .map(IpAddr::to_string),
        );
    }
    (!lost.is_empty()).then(|| lost.join(", "))
}

fn parse_destination(rule: &str) -> Option<Destination> {
    if rule.contains("--dst-type LOCAL") {
        return Some(Destination::AnyLocal { loopback: !rule.starts_with("! -d ") });
    }
    rule.strip_prefix("-d ")?.split('/').next()?.parse().ok().map(Destination::Address)
}
