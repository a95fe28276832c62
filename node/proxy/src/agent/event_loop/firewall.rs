//! Decides when kube-proxy's chains `KUBE-FORWARD` and `KUBE-NODEPORTS` are written to the iptables table `filter`. This applies only to the
//! nftables back end, because the iptables back end writes these chains together with its other rules.

use std::collections::HashMap;

use service_api::address::Family;

use super::Agent;
use crate::{
    boolean_sysctl::BooleanSysctl,
    config::{Backend, Mode},
    endpoint::ServiceKey,
    migrate::{self, FilterChain, FilterTable, Placement},
    names::TABLE,
    track::ServiceInfo,
};

const CANNOT_DROP_INVALID: &str = "cannot add the rule of KUBE-FORWARD that drops invalid packets, so a segment outside the TCP window \
    can reset a connection; retrying at each resync. Set conntrack.tcpBeLiberal to do without the rule";

/// The state of the two chains.
///
/// A node that was served from the table `kube-proxy` may have been running without the chains: in mode `nftables`, or without the programs
/// of its variant of iptables. A new jump must then go below the existing rules. At the top, it would bypass the bans and network policies
/// that are in force.
pub(super) struct Firewall {
    /// The families that may have been served without the chains, until those have been written.
    upgraded_families: Vec<Family>,
    /// The health check node ports at the last write.
    health_ports: HashMap<ServiceKey, Vec<(Family, u16)>>,
    /// Whether the last write failed for a family that has Services.
    pub(super) has_failed: bool,
}

impl Firewall {
    /// Call this before the first sync, which changes the table that the previous proxy left.
    pub(super) fn new(families: &[Family]) -> Self {
        let was_served = |family: &Family| migrate::has_chain(*family, TABLE, "nat-prerouting");
        Self {
            upgraded_families: families.iter().copied().filter(was_served).collect(),
            health_ports: HashMap::new(),
            has_failed: false,
        }
    }

    fn node_ports_chain(&self, family: Family) -> FilterChain {
        let ports = self.health_ports.values().flatten().filter(|(of, _)| *of == family);
        FilterChain::NodePorts(ports.map(|(_, port)| *port).collect())
    }
}

/// Returns a Service's health check node port in each of its families.
fn health_ports_of(service: &ServiceInfo) -> Option<Vec<(Family, u16)>> {
    let port = service.health_port?;
    Some(service.cluster_ips.iter().map(|ip| (Family::of(*ip), port)).collect())
}

impl Agent {
    pub(super) fn maintains_firewall(&self) -> bool {
        self.settings.proxy_name.is_none()
            && self.settings.joins_iptables()
            && self.settings.backend == Backend::Nftables
    }

    /// Whether one of the changed Services has gained, changed or lost a health check node port.
    pub(super) fn have_health_ports_changed(&self) -> bool {
        self.changed_services.iter().any(|key| {
            self.cluster.service(key).and_then(health_ports_of).as_ref()
                != self.firewall.health_ports.get(key)
        })
    }

    /// Writes each chain that is missing or outdated. With `is_startup`, it writes both chains in any case.
    pub(super) async fn maintain_firewall(&mut self, is_startup: bool) {
        if !self.maintains_firewall() {
            if is_startup {
                self.stop_dropping_invalid_packets().await;
            }
            return;
        }
        // kube-proxy has this rule only in mode `iptables`, and only if conntrack checks the TCP window.
        let drops_invalid = self.settings.mode == Mode::Iptables
            && !self.settings.sysctls.tcp_be_liberal
            && !BooleanSysctl::tcp_be_liberal().is_on();
        let mark = self.rules.mark;
        let (firewall, mut failure) = (&mut self.firewall, None);
        let services = self.cluster.services();
        firewall.health_ports =
            services.filter_map(|(key, service)| Some((key.clone(), health_ports_of(service)?))).collect();
        // A family that could not be synced keeps the previous proxy's rules unchanged.
        for &family in self.settings.families.iter().filter(|family| !self.lagging_families.contains(family))
        {
            let table = FilterTable::new(family, self.settings.iptables);
            let drops_invalid = drops_invalid && !table.may_be_the_wrong_variant().await;
            let is_upgrade = firewall.upgraded_families.contains(&family);
            let placement = if is_upgrade { Placement::BelowBans } else { Placement::Top };
            let mut error = None;
            for chain in [FilterChain::Forward { mark, drops_invalid }, firewall.node_ports_chain(family)] {
                let mut result = table.maintain(&chain, placement, is_startup).await;
                if result.is_err() && matches!(chain, FilterChain::Forward { drops_invalid: true, .. }) {
                    // The firewall must accept Service traffic even without that rule.
                    result = table
                        .maintain(&FilterChain::Forward { mark, drops_invalid: false }, placement, is_startup)
                        .await;
                    if result.is_ok() {
                        self.reporter.warn_once(CANNOT_DROP_INVALID.to_owned());
                    }
                }
                let describe = |error| format!("cannot maintain {} for {family}: {error}", chain.name());
                error = error.or(result.err().map(describe));
            }
            if error.is_none() {
                firewall.upgraded_families.retain(|upgraded| *upgraded != family);
            }
            failure = failure.or(error.filter(|_| self.cluster.has_services(family)));
        }
        let had_failed = std::mem::replace(&mut firewall.has_failed, failure.is_some());
        if let Some(failure) = failure.filter(|_| !had_failed) {
            self.reporter.warn_once(format!(
                "{failure}; if the node's firewall drops packets, make it accept packets with the conntrack state DNAT in FORWARD, \
                 and the health check node ports in INPUT"
            ));
        }
    }

    /// In mode `nftables`, removes the rule for invalid packets that either proxy's mode `iptables` has left.
    async fn stop_dropping_invalid_packets(&mut self) {
        if self.settings.proxy_name.is_some() || self.settings.backend != Backend::Nftables {
            return;
        }
        for &family in self.settings.families.iter().filter(|family| !self.lagging_families.contains(family))
        {
            if let Err(error) =
                FilterTable::new(family, self.settings.iptables).pass_invalid_packets(self.rules.mark).await
            {
                tracing::warn!(%family, %error, "cannot update KUBE-FORWARD, which may still drop invalid packets");
            }
        }
    }

    /// Empties `KUBE-NODEPORTS` if kube-proxy will not update it, because its ports would otherwise stay open after their Services are
    /// deleted. Call this once another proxy serves the node.
    pub(super) async fn hand_firewall_over(&mut self) {
        let has_open_ports = !std::mem::take(&mut self.firewall.health_ports).is_empty();
        if !self.handover.kube_proxy_ignores_node_ports_chain() {
            return;
        }
        // In mode `nftables`, kube-proxy removes the jump, so the next takeover is like an upgrade.
        self.firewall.upgraded_families.clone_from(&self.settings.families);
        if !has_open_ports {
            return;
        }
        for &family in &self.settings.families {
            if let Err(error) = FilterTable::new(family, self.settings.iptables).close_health_ports().await {
                tracing::warn!(%family, %error, "cannot empty KUBE-NODEPORTS; flush that chain of the table filter");
            }
        }
    }
}
