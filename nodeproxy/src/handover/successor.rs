//! Checks the state of kube-proxy's rules. This proxy hands the node over only once kube-proxy has synced every family that has Services.

use service_api::address::Family;

use super::Handover;
use crate::config::Backend;

impl Handover {
    /// The families that have Services. Until the Services are known, all families count.
    pub(super) fn used_families(&self) -> &[Family] {
        self.used_families.as_deref().unwrap_or(&self.families)
    }

    pub(super) fn has_synced(&self, family: Family) -> bool {
        let Some(found) = &self.kube_proxy else { return false };
        let traces = self.detector.traces(family);
        let has_chains = traces.iptables_node_ports.is_some();
        // Only metrics show the rules of legacy iptables and IPVS. Without metrics, the chains are the only evidence.
        let Some(synced) = &found.synced else { return has_chains };
        // Older versions have one series for both families, so the sync of an empty family would count for the other.
        let lacks_chains = found.backend == Some(Backend::Iptables) && traces.canary.is_some() && !has_chains;
        synced.contains(&family) && !lacks_chains
    }

    pub(super) fn unsynced_families(&self) -> impl Iterator<Item = Family> {
        self.used_families().iter().copied().filter(|family| !self.has_synced(*family))
    }

    pub(super) fn kube_proxy_has_synced(&self) -> bool {
        self.unsynced_families().next().is_none()
    }

    /// Whether kube-proxy may use IPVS, which is assumed if its mode is unknown. Returns `None` if no kube-proxy was found.
    pub(crate) fn kube_proxy_may_use_ipvs(&self) -> Option<bool> {
        self.kube_proxy.as_ref().map(|found| found.uses_ipvs || found.backend.is_none())
    }

    pub(super) fn kube_proxy_has_failed(&self) -> bool {
        self.kube_proxy.as_ref().is_some_and(|found| found.has_failed)
    }

    /// Whether each family with Services has the chains of a complete sync in mode `iptables`.
    pub(super) fn has_iptables_chains(&self) -> bool {
        self.used_families().iter().all(|family| self.detector.traces(*family).iptables_node_ports.is_some())
    }

    /// Whether a family's traffic depends on rules that nothing updates: the rules belong to this proxy's back end, and kube-proxy does not
    /// replace them.
    pub(super) fn rules_would_go_stale(&self) -> bool {
        let Some(found) = self.kube_proxy.as_ref().filter(|found| found.synced.is_some()) else {
            return false;
        };
        let has_rules = |family| {
            let traces = self.detector.traces(family);
            if self.backend == Backend::Nftables {
                traces.table.is_some()
            } else {
                traces.iptables_node_ports.is_some()
            }
        };
        // If kube-proxy uses the same back end and has not failed, its first sync may only be slow, and our writes would disturb that sync.
        let may_write = found.has_failed || found.backend != Some(self.backend);
        self.used_families.is_some() && may_write && self.unsynced_families().any(has_rules)
    }
}
