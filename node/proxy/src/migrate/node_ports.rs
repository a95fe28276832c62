//! Finds the addresses on which node ports open or close when this proxy replaces kube-proxy.

use std::net::IpAddr;

use service_api::address::Family;
use service_netlink::message::family_number;

use super::{
    firewall::read_legacy,
    ipvs::{self, Interface},
    netlink,
    plan::{Jump, KUBE_NODEPORTS},
    warnings::Replacement,
};
use crate::{config::NodePortAddresses, endpoint::Protocol};

pub(crate) const CLOSED_ADDRESSES: &str = "node ports will stop working on addresses where the previous rules served them; to keep \
    the node ports working, use kube-proxy's configuration file, or --proxy-mode=iptables with kube-proxy's --nodeport-addresses";

impl Replacement<'_> {
    /// Returns the addresses that will lose their node ports, as text, or `None` if there is no such address.
    pub(crate) async fn closed_addresses(self) -> Option<String> {
        self.list_addresses(|ip, was_served| {
            let ips = self.inputs.node.node_port_ips(self.inputs.settings, Family::of(ip));
            let is_served = if ip.is_loopback() {
                self.sysctls.route_localnet
            } else {
                ips.is_none_or(|ips| ips.contains(&ip))
            };
            was_served && !is_served
        })
        .await
    }

    /// Warns if kube-proxy restricts its node ports to some addresses, and this proxy has no setting that says what to do about that.
    pub(super) async fn opened_addresses_warning(self) -> Option<String> {
        if !self.is_mode_unset || self.inputs.settings.node_port_addresses != NodePortAddresses::All {
            return None;
        }
        let is_used = |ip| self.inputs.cluster.has_services(Family::of(ip));
        let opened =
            self.list_addresses(|ip, was_served| !was_served && !ip.is_loopback() && is_used(ip)).await?;
        Some(format!(
            "kube-proxy keeps the node ports closed on {opened}, but this proxy has no mode and would open them on all addresses; pass \
             kube-proxy's configuration file or its --nodeport-addresses to keep them closed, or --proxy-mode=iptables to open them"
        ))
    }

    /// Lists the node's addresses that `select` accepts. It also gets whether kube-proxy's mode `iptables` or `ipvs` serves node ports on
    /// the address. A family without such rules is skipped.
    async fn list_addresses(self, select: impl Fn(IpAddr, bool) -> bool) -> Option<String> {
        let node_ips = Interface::read().unwrap_or_default().node_ips;
        let ipvs_ips = ipvs::usage().unwrap_or_default().node_port_ips;
        let is_usable =
            |ip: &IpAddr| !matches!(ip, IpAddr::V6(ip) if ip.is_loopback() || ip.is_unicast_link_local());
        let mut selected = Vec::new();
        for &family in self.families {
            let nft = netlink::read_chain(family_number(family), "nat", "KUBE-SERVICES").unwrap_or_default();
            let legacy = read_legacy(family, "nat").await.ok().flatten().unwrap_or_default();
            // IPVS reveals its addresses only if a Service has a node port.
            let has_rules = if ipvs::has_ipvs_interface() {
                ipvs_ips.iter().any(|ip| Family::of(*ip) == family)
            } else {
                !nft.is_empty() || legacy.rules_of("KUBE-SERVICES").next().is_some()
            };
            for &ip in node_ips.iter().filter(|ip| Family::of(**ip) == family && is_usable(ip)) {
                let was_served = ipvs_ips.contains(&ip) || serves(&nft, ip) || serves(&legacy.jumps, ip);
                if (was_served || has_rules) && select(ip, was_served) {
                    selected.push(ip.to_string());
                }
            }
        }
        (!selected.is_empty()).then(|| selected.join(", "))
    }
}

/// Whether one of the rules leads from an address to the node ports.
fn serves<Id>(rules: &[Jump<Id>], ip: IpAddr) -> bool {
    rules
        .iter()
        .any(|rule| rule.target == KUBE_NODEPORTS && rule.can_match(Protocol::Tcp, (ip, 0).into(), &[]))
}
