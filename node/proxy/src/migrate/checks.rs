//! The takeover checks. They find the setups in which replacing a running kube-proxy would open a port, cut off traffic, or leave rules that
//! this proxy cannot remove. A failed check stops the move while kube-proxy still serves the node. It never delays a takeover.

use std::fmt;

use super::{
    firewall::read_legacy, has_legacy_nat, ipvs::has_ipvs_interface, netlink, warnings::Replacement,
};
use crate::{
    config::{Backend, Mode},
    iptables::Tool,
};

/// Whoever accepts the finding about legacy iptables after IPVS also accepts what the check of the firewall could not read.
const UNCHECKED_FIREWALL: &str = ". The check ipvs-firewall cannot read legacy iptables either, so look at its chain INPUT yourself: \
    a takeover opens the node ports and load balancers that it blocks";
/// After mode `iptables`, the finding about legacy iptables also costs the rule for invalid packets.
const LOST_RULE: &str = ". Without those programs, it cannot drop invalid packets as kube-proxy does either, so set \
    conntrack.tcpBeLiberal, or a segment outside the TCP window can reset a connection";

/// A takeover check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TakeoverCheck {
    /// kube-proxy's rules may be in legacy iptables, whose programs are missing.
    LegacyIptables,
    /// IPVS traffic passes a firewall that this proxy's traffic would bypass.
    IpvsFirewall,
    /// Only IPVS closes the node's own ports on an external address.
    IpvsLocalAddresses,
    /// kube-proxy's mode is `iptables`, and this proxy's mode defaulted to `nftables`.
    ProxyMode,
}

impl TakeoverCheck {
    /// All checks.
    pub const ALL: [Self; 4] =
        [Self::LegacyIptables, Self::IpvsFirewall, Self::IpvsLocalAddresses, Self::ProxyMode];

    /// The check's name in `--ignore-takeover-checks`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::LegacyIptables => "legacy-iptables",
            Self::IpvsFirewall => "ipvs-firewall",
            Self::IpvsLocalAddresses => "ipvs-local-addresses",
            Self::ProxyMode => "proxy-mode",
        }
    }
}

/// A failed check.
#[derive(Debug)]
pub(crate) struct Finding {
    pub(crate) check: TakeoverCheck,
    /// The harm and its remedy.
    pub(crate) warning: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, warning) = (self.check.name(), &self.warning);
        write!(
            f,
            "the takeover check {name} failed: {warning}. To accept this finding, pass --ignore-takeover-checks={name}"
        )
    }
}

impl Replacement<'_> {
    /// Runs the checks against a kube-proxy that runs in the mode `previous`.
    pub(crate) async fn findings(self, previous: Mode) -> Vec<Finding> {
        let uses_ipvs = previous == Mode::Ipvs && has_ipvs_interface();
        let mut findings = Vec::new();
        for check in TakeoverCheck::ALL {
            let warning = match check {
                TakeoverCheck::LegacyIptables if previous != Mode::Nftables => self.legacy_rules_warning(uses_ipvs).await,
                TakeoverCheck::IpvsFirewall if uses_ipvs => self.input_firewall_warning().await,
                TakeoverCheck::IpvsLocalAddresses if uses_ipvs => self.local_route_warning(),
                TakeoverCheck::ProxyMode if previous == Mode::Iptables && self.defaults_to_nftables => Some(
                    "kube-proxy runs in mode iptables, but this proxy has no mode and defaults to nftables, which serves node ports only \
                     on the Node's primary addresses and opens nothing in a firewall; use kube-proxy's configuration file, or set \
                     --proxy-mode to iptables or nftables"
                        .to_owned(),
                ),
                _ => None,
            };
            findings.extend(warning.map(|warning| Finding { check, warning }));
        }
        findings
    }

    async fn legacy_rules_warning(self, uses_ipvs: bool) -> Option<String> {
        // kube-proxy uses one variant of iptables for both families, so any legacy table then belongs to another program.
        if self.families.iter().any(|family| netlink::has_chain(*family, "nat", "KUBE-SERVICES")) {
            return None;
        }
        for &family in self.families.iter().filter(|family| has_legacy_nat(**family)) {
            // The iptables back end rewrites kube-proxy's chains if its own programs are the legacy ones.
            let rewrites = self.backend == Backend::Iptables
                && matches!(Tool::system(family).uses_nftables().await, Ok(false));
            if !rewrites && let Err(error) = Tool::legacy(family).check().await {
                let more = if uses_ipvs { UNCHECKED_FIREWALL } else { LOST_RULE };
                return Some(format!(
                    "this proxy cannot remove kube-proxy's rules from legacy iptables ({error}), so a Service without endpoints would \
                     still reach its old pods; give the proxy the legacy iptables programs, or, once kube-proxy has stopped, reboot the \
                     node or run `kube-proxy --cleanup` on it{more}"
                ));
            }
        }
        None
    }

    async fn input_firewall_warning(self) -> Option<String> {
        let mut chains = Vec::new();
        for &family in self.families.iter().filter(|family| self.inputs.cluster.has_services(**family)) {
            chains.extend(netlink::filtering_input_chains(family).unwrap_or_default());
            if matches!(read_legacy(family, "filter").await, Ok(Some(filter)) if filter.may_drop("INPUT")) {
                chains.push(format!("INPUT of {}", Tool::legacy(family).name()));
            }
        }
        let chain = chains.first()?;
        Some(format!(
            "the chain {chain} filters the traffic that IPVS serves, but this proxy's traffic bypasses it, so a takeover would open the \
             node ports and load balancers that it blocks; block them with loadBalancerSourceRanges or nodePortAddresses, or in prerouting"
        ))
    }
}
