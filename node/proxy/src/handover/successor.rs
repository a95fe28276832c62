//! Checks the state of kube-proxy's rules. This proxy hands the node over only once kube-proxy has synced every family that has Services.

use service_api::address::Family;

use super::{Handover, Role};
use crate::config::{Backend, Mode};

impl Handover {
    /// The families that have Services. Until the Services are known, all families count.
    pub(super) fn used_families(&self) -> &[Family] {
        self.used_families.as_deref().unwrap_or(&self.families)
    }

    pub(super) fn has_synced(&self, family: Family) -> bool {
        let Some(found) = &self.kube_proxy else { return false };
        let handles = self.detector.handles(family);
        let has_chains = handles.iptables_node_ports.is_some();
        // kube-proxy's metrics are preferred, because rules in legacy iptables and IPVS are invisible in nftables. If the metrics were
        // not read, the chains in nftables are the only evidence.
        let Some(synced) = &found.synced else { return has_chains };
        // Older versions of kube-proxy have one metric series for both families, so the sync of a family without Services makes both
        // families look synced. The chains of this family are therefore checked too.
        let lacks_chains =
            found.backend == Some(Backend::Iptables) && handles.canary.is_some() && !has_chains;
        synced.contains(&family) && !lacks_chains
    }

    pub(super) fn unsynced_families(&self) -> impl Iterator<Item = Family> {
        self.used_families().iter().copied().filter(|family| !self.has_synced(*family))
    }

    pub(super) fn kube_proxy_has_synced(&self) -> bool {
        self.unsynced_families().next().is_none()
    }

    /// The mode of the kube-proxy that this proxy waits for, if any.
    pub(crate) fn predecessor_mode(&self) -> Option<Mode> {
        Some(self.kube_proxy.as_ref().filter(|_| self.role == Role::Waiting)?.mode())
    }

    /// Whether kube-proxy's mode is `ipvs` or unknown. Returns `None` if no kube-proxy was found.
    pub(crate) fn kube_proxy_may_use_ipvs(&self) -> Option<bool> {
        self.kube_proxy.as_ref().map(|found| found.uses_ipvs || found.backend.is_none())
    }

    /// Whether kube-proxy is known to use a mode that does not maintain the chain `KUBE-NODEPORTS`.
    pub(crate) fn kube_proxy_ignores_node_ports_chain(&self) -> bool {
        self.kube_proxy
            .as_ref()
            .is_some_and(|found| found.uses_ipvs || found.backend == Some(Backend::Nftables))
    }

    pub(super) fn kube_proxy_has_failed(&self) -> bool {
        self.kube_proxy.as_ref().is_some_and(|found| found.has_failed)
    }

    /// Whether each family with Services has the chains of a complete sync in mode `iptables`.
    pub(super) fn has_iptables_chains(&self) -> bool {
        self.used_families().iter().all(|family| self.detector.handles(*family).iptables_node_ports.is_some())
    }

    /// Whether the rules of some IP family would become outdated if this proxy kept waiting. That is the case if the node has rules of this
    /// proxy's back end, and the running kube-proxy is not going to replace them.
    pub(super) fn rules_would_go_stale(&self) -> bool {
        let Some(found) = self.kube_proxy.as_ref().filter(|found| found.synced.is_some()) else {
            return false;
        };
        let has_rules = |family| {
            let handles = self.detector.handles(family);
            if self.backend == Backend::Nftables {
                handles.table.is_some()
            } else {
                handles.iptables_node_ports.is_some()
            }
        };
        // If kube-proxy uses the same back end and has not failed, its first sync may only be slow, and our writes would disturb that sync.
        let may_write = found.has_failed || found.backend != Some(self.backend);
        self.used_families.is_some() && may_write && self.unsynced_families().any(has_rules)
    }
}
