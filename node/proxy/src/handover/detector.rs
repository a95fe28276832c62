//! Watches the kernel for signs of a starting kube-proxy. A sign is a change that kube-proxy makes to the rules when it starts.

use service_api::address::Family;
use service_netlink::socket::Notifications;

use super::traces::{HandleReader, Handles, Sign};
use crate::{
    config::Backend,
    iptables::{self, IptablesVariant},
    migrate,
    names::{CANARY, IPVS_CANARY},
    nft::{netlink::Netlink, run::Kernel as _},
};

/// Detects signs of a starting kube-proxy. On a kernel without nftables, only the check of legacy iptables can find a sign.
#[derive(Debug)]
pub(super) struct Detector {
    backend: Backend,
    reader: Option<HandleReader>,
    /// Set only for the iptables back end. The nftables back end wakes the event loop itself.
    notifications: Option<(Netlink, Notifications)>,
    generation: Option<u32>,
    handles: Vec<(Family, Handles)>,
}

impl Detector {
    pub(super) fn new(families: &[Family], backend: Backend) -> Self {
        let kernel = (backend == Backend::Iptables).then(Netlink::open).and_then(Result::ok);
        Self {
            backend,
            reader: HandleReader::open().ok(),
            notifications: kernel.and_then(|kernel| kernel.notifications().ok().map(|wake| (kernel, wake))),
            generation: None,
            handles: families.iter().map(|family| (*family, Handles::default())).collect(),
        }
    }

    /// Completes when nftables may have changed. Cancel safe.
    pub(super) async fn notified(&mut self) {
        let Some((kernel, notifications)) = &mut self.notifications else {
            return std::future::pending().await;
        };
        notifications.readable().await;
        // This empties the socket.
        kernel.interference(Family::V4);
    }

    /// Returns the strongest sign since the last call. `own_transactions` is the number of transactions that this proxy has committed
    /// since then. `has_seen_interference` returns whether another process may have changed this proxy's tables.
    pub(super) fn check(
        &mut self,
        own_transactions: usize,
        mut has_seen_interference: impl FnMut() -> bool,
    ) -> Option<Sign> {
        let reader = self.reader.as_mut()?;
        let generation = reader.generation().ok()?;
        let commits =
            self.generation.replace(generation).map(|before| generation.wrapping_sub(before) as usize);
        // If only this proxy has committed transactions, the handles are normally unchanged. The exception is a missing base chain, which
        // these transactions may have created.
        let has_base_chains = self.backend == Backend::Nftables
            && self.handles.iter().all(|(_, handles)| handles.base_chain.is_some());
        if commits == Some(0) || (has_base_chains && commits == Some(own_transactions)) {
            return None;
        }
        let mut strongest = None;
        for (family, last_handles) in &mut self.handles {
            let Ok(handles) = reader.read(*family) else { continue };
            let before = std::mem::replace(last_handles, handles);
            // kube-proxy may have recreated the chain that we had just added.
            let may_be_recreated = self.backend == Backend::Nftables
                && own_transactions > 0
                && before.base_chain.is_none()
                && handles.base_chain.is_some()
                && commits > Some(own_transactions)
                && has_seen_interference();
            let sign = handles.sign(before, self.backend, own_transactions > 0);
            strongest = strongest.max(sign).max(may_be_recreated.then_some(Sign::Disturbed));
        }
        strongest
    }

    /// Returns the nftables handles of a family as of the last call of [`Self::check`].
    pub(super) fn handles(&self, family: Family) -> Handles {
        self.handles
            .iter()
            .find(|(candidate, _)| *candidate == family)
            .map_or_default(|(_, handles)| *handles)
    }

    /// Checks legacy iptables for the canary, a chain that kube-proxy creates when it starts.
    ///
    /// Legacy iptables has no notifications, so a proxy with the iptables back end must list the table `nat`. The canary is visible
    /// only for a while: once it has appeared, the iptables back end keeps it for one sync and then deletes it.
    pub(super) fn check_legacy_iptables(
        &self,
        variant: IptablesVariant,
    ) -> impl Future<Output = Option<Sign>> + use<> {
        let family =
            self.handles.first().map(|(family, _)| *family).filter(|_| self.backend == Backend::Iptables);
        async move {
            let tool =
                variant.tool(family.filter(|family| variant.is_legacy && migrate::has_legacy_nat(*family))?);
            let saved = iptables::parse(&tool.save_table("nat").await.ok()?);
            let nat = saved.get("nat")?;
            (nat.contains_key(CANARY) || nat.contains_key(IPVS_CANARY)).then_some(Sign::Iptables)
        }
    }
}
