//! Warns about node setups that depend on kube-proxy, and that would fail after this proxy takes over or after the next reboot.

use std::{net::IpAddr, path::Path};

use service_api::address::Family;

use super::{
    firewall::{has_legacy_chain, read_legacy},
    has_nftables,
    ipvs::{self, DrainSettings, has_ipvs_interface},
    netlink,
    plan::{Inventory, Jump, KUBE_FORWARD, KUBE_MARK_MASQ, KUBE_NODEPORTS},
};
use crate::{
    addresses,
    config::{Backend, LocalTraffic, Mode},
    iptables::{IptablesVariant, Tool},
    sync::PlanInputs,
    sysctl::Sysctls,
    track::ServiceInfo,
};

const CALICO_CHAIN: &str = "cali-FORWARD";
const WARNING_PERSISTS: &str = "this warning stays even after you have made the change";

/// The settings and the state of the proxy that replaces kube-proxy.
#[derive(Clone, Copy)]
pub(crate) struct Replacement<'a> {
    pub(crate) inputs: PlanInputs<'a>,
    pub(crate) families: &'a [Family],
    pub(crate) backend: Backend,
    pub(crate) sysctls: &'a Sysctls,
    pub(crate) drain: &'a DrainSettings,
    pub(crate) iptables: IptablesVariant,
    pub(crate) opens_health_ports: bool,
    pub(crate) is_mode_unset: bool,
}

impl Replacement<'_> {
    /// Returns all warnings, each with its remedy. Call this while kube-proxy's rules are still on the node.
    pub(crate) async fn warnings(self) -> Vec<String> {
        let mut warnings = self.firewall_warnings().await;
        if has_ipvs_interface() {
            warnings.extend(self.ipvs_warnings());
        }
        for &family in self.families.iter().filter(|_| self.backend == Backend::Nftables) {
            if netlink::has_chain(family, "nat", KUBE_MARK_MASQ) {
                let nat = netlink::read_nat(family).unwrap_or_default();
                warnings.extend(nat_warnings(Tool::system(family), &nat));
            }
            if let Ok(Some(nat)) = read_legacy(family, "nat").await {
                warnings.extend(nat_warnings(Tool::legacy(family), &nat));
            }
            if netlink::has_chain(family, "filter", CALICO_CHAIN)
                || matches!(has_legacy_chain(family, "filter", CALICO_CHAIN).await, Ok(true))
            {
                warnings.push(format!(
                    "Calico has chains in iptables, but Calico's data plane Auto changes to nftables when it finds this proxy's table \
                     kube-proxy; to keep iptables, first set linuxDataplane to Iptables in the operator's Installation, or without \
                     the operator, nftablesMode to Disabled in the FelixConfiguration; {WARNING_PERSISTS}"
                ));
            }
        }
        warnings
    }

    fn ipvs_warnings(self) -> Vec<String> {
        let usage = ipvs::usage().unwrap_or_default();
        let PlanInputs { cluster, settings, .. } = self.inputs;
        let checks = [
            (
                true,
                "a takeover drains and removes kube-ipvs0. The node then stops answering ARP for external IPs, so external IPs need a \
                 route or an announcer. To reach cluster IPs, the node needs a default route or a route to the cluster IPs",
            ),
            (
                true,
                "IPVS traffic passes the firewall's INPUT chain, but this proxy's traffic bypasses INPUT, so a takeover opens \
                 the node ports and load balancers that INPUT blocks; use loadBalancerSourceRanges or nodePortAddresses, or filter in \
                 prerouting",
            ),
            (
                cluster.mode() != Mode::Ipvs
                    && settings.local_traffic == LocalTraffic::Unknown
                    && !settings.masquerade_all,
                "with IPVS, the node's own connections to cluster IPs are masqueraded. In this mode they are not, so they fail if pods \
                 cannot reply to the address of the node's default route; use mode ipvs, or set clusterCIDR",
            ),
            (
                !has_nftables(),
                "IPVS cannot be drained on a kernel without nftables, so a takeover ends all IPVS connections; drain the node first",
            ),
            (
                !self.sysctls.ip_forward,
                "kube-proxy's mode ipvs sets net.ipv4.ip_forward, and with strictARP also arp_ignore and arp_announce; to keep \
                 these sysctls after a reboot, use kube-proxy's configuration file, or set them in /etc/sysctl.d",
            ),
            (
                usage.has_foreign_servers,
                "another program has IPVS virtual servers; if that program relies on the net.ipv4.vs sysctls that kube-proxy sets, \
                 such as conntrack=1, set the sysctls in /etc/sysctl.d and list ip_vs in /etc/modules-load.d before the next reboot",
            ),
            (
                // The first rule with this match makes the kernel load br_netfilter.
                Path::new("/sys/module/xt_physdev").exists(),
                "kube-proxy's rules for external IPs may have loaded br_netfilter; if pods are attached to a bridge, list \
                 br_netfilter in /etc/modules-load.d before the next reboot",
            ),
        ];
        let firewalls = netlink::dropping_forward_chains().unwrap_or_default().into_iter().map(|chain| {
            format!(
                "the nftables chain {chain} drops forwarded packets by default. IPVS traffic bypasses the chain, but this proxy's \
                 traffic must pass it. Unless the chain accepts pod traffic, add `ct status dnat accept` to the chain in the node's \
                 firewall"
            )
        });
        let excluded = usage.first_excluded(self.drain).map(|ip| {
            format!(
                "ipvs.excludeCIDRs covers virtual servers of kube-proxy, such as those on {ip}. These servers would stay until a \
                 reboot and can send traffic to removed pods. Remove the range from this proxy's configuration; this proxy never \
                 changes the virtual servers of other programs"
            )
        });
        checks
            .into_iter()
            .filter(|(applies, _)| *applies)
            .map(|(_, text)| text.to_owned())
            .chain(firewalls)
            .chain(excluded)
            .chain(self.local_route_warning())
            .chain(source_routing_warning())
            .chain(self.traffic_policy_warnings())
            .collect()
    }

    /// Warns if an external address would stay local without `kube-ipvs0`. kube-proxy's mode `ipvs` rejects the unused ports of such an
    /// address. Its other modes do not, and this proxy does so only if its own load balancer assigned the address.
    pub(super) fn local_route_warning(self) -> Option<String> {
        let is_assigned = |ip: &IpAddr| self.inputs.cluster.assigned_addresses(Family::of(*ip)).contains(ip);
        let ip = ipvs::locally_routed_external_ips().ok()?.into_iter().find(|ip| !is_assigned(ip))?;
        Some(format!(
            "the node has a local route for external addresses such as {ip}. IPVS rejects their unused ports, but after a takeover the \
             node's own ports are reachable on them; close those ports in a firewall"
        ))
    }

    /// Warns about `Local` traffic policies. On a node without an endpoint, IPVS ignores both the internal and the external policy. This
    /// proxy enforces both policies, except in its mode `ipvs`.
    fn traffic_policy_warnings(self) -> impl Iterator<Item = String> {
        let enforces_policies = self.inputs.cluster.mode() != Mode::Ipvs;
        let first_service_with = |applies: fn(&ServiceInfo) -> bool| {
            let affected =
                self.inputs.cluster.services().filter(|(_, service)| enforces_policies && applies(service));
            affected.map(|(key, _)| key).min()
        };
        let internal = first_service_with(|service| service.internal_local).map(|key| {
            format!(
                "Services such as {key} have internalTrafficPolicy: Local. If a node has no endpoint of such a Service, IPVS uses \
                 the endpoints of other nodes, but this proxy drops the traffic; use mode ipvs, or run an endpoint on every node"
            )
        });
        let pods_are_unknown = self.inputs.settings.local_traffic == LocalTraffic::Unknown;
        let external = first_service_with(|service| service.external_local).filter(|_| pods_are_unknown).map(|key| {
            format!(
                "Services such as {key} have externalTrafficPolicy: Local. If a node has no endpoint of such a Service, IPVS still \
                 lets pods reach the Service's external addresses. This proxy drops that traffic unless it can recognize pods; set \
                 clusterCIDR or detectLocalMode"
            )
        });
        internal.into_iter().chain(external)
    }

    /// The warnings that can also arise later, with a new Service or a new firewall.
    pub(crate) async fn firewall_warnings(self) -> Vec<String> {
        let mut warnings = Vec::new();
        for &family in self.families.iter().filter(|family| self.inputs.cluster.has_services(**family)) {
            let (tool, legacy) = (Tool::system(family).name(), Tool::legacy(family).name());
            let read = |chain| netlink::read_filter_chain(family, chain).unwrap_or_default();
            warnings.extend(self.forwarding_warning(tool, &read("FORWARD")));
            warnings.extend(self.health_check_warning(family, false, &read("INPUT")));
            match read_legacy(family, "filter").await.map(Option::unwrap_or_default) {
                Ok(filter) => {
                    warnings.extend(self.forwarding_warning(legacy, &filter));
                    warnings.extend(self.health_check_warning(family, true, &filter));
                }
                Err(error) => warnings.push(format!(
                    "cannot check the firewall in legacy iptables ({error}). kube-proxy's rules in that firewall last only until a \
                     reboot, so if `{legacy} -S` shows that FORWARD or INPUT drops packets, open the health check node ports, and {}",
                    forwarding_remedy(legacy)
                )),
            }
        }
        warnings
    }

    fn forwarding_warning<Id>(self, tool: &str, filter: &Inventory<Id>) -> Option<String> {
        let consequence = if has_ipvs_interface() {
            "IPVS traffic bypasses FORWARD, but this proxy's traffic must pass it, so Services can fail after the takeover"
        } else if self.inputs.cluster.mode() == Mode::Nftables && self.backend == Backend::Nftables {
            "mode nftables does not write KUBE-FORWARD, so node ports can fail, at the latest after a reboot"
        } else if filter.drops_before("FORWARD", KUBE_FORWARD) {
            "they do not reach KUBE-FORWARD, so node ports can fail"
        } else {
            return None;
        };
        filter.drops("FORWARD").then_some(format!(
            "the FORWARD chain drops packets: {consequence}; unless the network plugin accepts all traffic to and from pods, {}",
            forwarding_remedy(tool)
        ))
    }

    /// Warns if `INPUT` drops packets in one variant of iptables, and this proxy does not open the health check node ports there.
    fn health_check_warning<Id>(
        self,
        family: Family,
        is_legacy: bool,
        filter: &Inventory<Id>,
    ) -> Option<String> {
        let services = self.inputs.cluster.services();
        let (key, port) = services.filter_map(|(key, service)| Some((key, service.health_port?))).min()?;
        if self.backend != Backend::Nftables || !filter.drops("INPUT") {
            return None;
        }
        let is_open = self.opens_health_ports
            && !filter.drops_before("INPUT", KUBE_NODEPORTS)
            && self.iptables.is_legacy == is_legacy;
        let tool = if is_legacy { Tool::legacy(family) } else { Tool::system(family) }.name();
        (!is_open).then_some(format!(
            "the INPUT chain of {tool} drops packets by default, and this proxy does not open health check node ports, such as \
             {port} of {key}; if load balancers check these ports, open the ports for TCP in the node's firewall; {WARNING_PERSISTS}"
        ))
    }
}

/// Warns if a routing rule matches the source address of a Service's replies. With IPVS, all such addresses are on the node's interfaces.
fn source_routing_warning() -> Option<String> {
    let (ranges, local) = (addresses::source_routed_ranges().ok()?, addresses::of_interfaces().ok()?);
    let range = ranges.iter().find(|range| local.iter().any(|ip| !ip.is_loopback() && range.contains(ip)))?;
    Some(format!(
        "`ip rule` routes packets from {range} by their source address. IPVS routes a reply by the address that the client connected to, \
         but after a takeover the reply is routed by the pod's address, so node ports and load balancers can fail. Mark the replies in \
         mangle PREROUTING with `-m conntrack --ctdir REPLY --ctorigdst {range}`, route by that mark, and do not use a strict \
         rp_filter. Do the same for other such rules; {WARNING_PERSISTS}"
    ))
}

fn nat_warnings<Id>(tool: Tool, nat: &Inventory<Id>) -> Vec<String> {
    let (tool, mut warnings) = (tool.name(), Vec::new());
    if let Some(Jump { chain, .. }) = nat.foreign_jumps().find(|jump| jump.target == KUBE_MARK_MASQ) {
        warnings.push(format!(
            "the {tool} chain {chain:?} jumps to {KUBE_MARK_MASQ}, which will not exist after a reboot; configure the program \
             that owns the jump to use a chain of its own, for example by removing externalSetMarkChain from the CNI plugin portmap"
        ));
    }
    let earlier = nat.rule_before_services("PREROUTING").or_else(|| nat.rule_before_services("OUTPUT"));
    if let Some(Jump { chain, target, .. }) = earlier {
        warnings.push(format!(
            "`{tool} -t nat -S {chain}` has the target {target} before KUBE-SERVICES, but after a takeover the Service rules run \
             first. If the {target} rule blocks, marks or redirects Service traffic, move it to an nftables chain with a priority \
             below -101, or use --backend=iptables"
        ));
    }
    warnings
}

/// Returns the advice to append a rule that accepts Service traffic. The rule must not go to the top of `FORWARD`, where it would exempt
/// Services from network policies.
fn forwarding_remedy(tool: &str) -> String {
    format!(
        "add `{tool} -A FORWARD -m conntrack --ctstate DNAT -j ACCEPT` to the node's firewall, after the rules for network policies \
         and before any rule that rejects all remaining traffic; {WARNING_PERSISTS}"
    )
}
