//! The takeover checks. They find the setups in which replacing a node's rules would open a port, cut off traffic, or leave rules that
//! this proxy cannot remove. A failed check stops the move while kube-proxy still serves the node.

use std::fmt;

use service_api::address::Family;
use service_netlink::{message::family_number, socket::SocketError};

use super::{
    firewall::read_legacy,
    has_legacy_nat, input_firewall,
    ipvs::has_ipvs_interface,
    netlink,
    plan::{Inventory, Jump},
    warnings::Replacement,
};
use crate::{
    config::{Backend, Mode},
    iptables::Tool,
    names,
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
    /// This proxy has no mode, and its default would open node ports that the node's rules keep closed.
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

impl Finding {
    pub(crate) fn missing_mode() -> Self {
        let warning = "the node's rules are of mode nftables, but this proxy has no mode and defaults to iptables, which would open node \
            ports on all addresses and in a firewall; pass --proxy-mode=nftables to keep them closed, --proxy-mode=iptables to open \
            them, or kube-proxy's configuration file";
        Self { check: TakeoverCheck::ProxyMode, warning: warning.to_owned() }
    }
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

/// Whether kube-proxy or this proxy has written a proxy's table in mode `nftables`. Our other modes leave `nat-prerouting` empty.
pub(crate) fn has_rules_of_mode_nftables(families: &[Family], proxy_name: Option<&str>) -> bool {
    let table = names::table(proxy_name);
    families.iter().any(|family| may_have_rule(*family, &table, "nat-prerouting", |_| true))
}

fn may_have_rule(family: Family, table: &str, chain: &str, test: fn(&Jump<u64>) -> bool) -> bool {
    match netlink::read_chain(family_number(family), table, chain) {
        Ok(rules) => rules.iter().any(test),
        // Any other error means that the kernel has no nftables.
        Err(error) => matches!(error, SocketError::Disturbed),
    }
}

/// Whether the rules remain for which a check can fail next to a kube-proxy in this mode. The empty chains that a flush leaves do not
/// count. Legacy iptables counts if it cannot be read.
pub(crate) async fn has_kube_proxy_rules(families: &[Family], mode: Mode) -> bool {
    for &family in families.iter().filter(|_| mode == Mode::Iptables) {
        let has_jump = |nat: Inventory<String>| nat.has_jump("PREROUTING", "KUBE-SERVICES");
        if may_have_rule(family, "nat", "PREROUTING", |rule| rule.target == "KUBE-SERVICES")
            || read_legacy(family, "nat").await.map_or(true, |nat| nat.is_some_and(has_jump))
        {
            return true;
        }
    }
    mode == Mode::Ipvs && has_ipvs_interface()
}

impl Replacement<'_> {
    /// Runs the checks against a kube-proxy that runs in the mode `previous`.
    pub(crate) async fn findings(self, previous: Mode) -> Vec<Finding> {
        let uses_ipvs = previous == Mode::Ipvs && has_ipvs_interface();
        let mut findings = Vec::new();
        for check in TakeoverCheck::ALL {
            let warning = match check {
                TakeoverCheck::LegacyIptables if previous != Mode::Nftables => {
                    self.legacy_rules_warning(uses_ipvs).await
                }
                TakeoverCheck::IpvsFirewall if uses_ipvs => self.input_firewall_warning().await,
                TakeoverCheck::IpvsLocalAddresses if uses_ipvs => self.local_route_warning(),
                TakeoverCheck::ProxyMode if previous != Mode::Nftables => {
                    self.opened_addresses_warning().await
                }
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
        // The iptables back end rewrites kube-proxy's chains if it uses the same variant.
        let rewrites = self.backend == Backend::Iptables && self.iptables.is_legacy;
        for &family in self.families.iter().filter(|family| !rewrites && has_legacy_nat(**family)) {
            if let Err(error) = Tool::legacy(family).check().await {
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
        let rules = input_firewall::matching_rules(self.families, self.inputs).await;
        (!rules.is_empty()).then(|| {
            format!(
                "{}. This proxy's traffic bypasses the input hook, so a takeover would open the node ports and load balancers that the \
                 firewall blocks there; block them with loadBalancerSourceRanges or nodePortAddresses, or in prerouting",
                rules.join("; ")
            )
        })
    }
}
