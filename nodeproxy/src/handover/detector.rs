//! Watches the kernel for signs of a starting kube-proxy.

use service_api::address::Family;

use super::traces::{Reader, Sign, Traces};
use crate::{
    config::Backend,
    iptables::{self, Tool},
    migrate,
    names::{CANARY, IPVS_CANARY},
    nft::{
        netlink::{Netlink, Notifications},
        run::Kernel as _,
    },
};

/// Detects signs of a starting kube-proxy. On a kernel without nftables, only the check of legacy iptables can find a sign.
#[derive(Debug)]
pub(super) struct Detector {
    backend: Backend,
    reader: Option<Reader>,
    /// Set only for the iptables back end. The nftables back end wakes the event loop itself.
    notifications: Option<(Netlink, Notifications)>,
    generation: Option<u32>,
    traces: Vec<(Family, Traces)>,
}

impl Detector {
    pub(super) fn new(families: &[Family], backend: Backend) -> Self {
        let kernel = (backend == Backend::Iptables).then(Netlink::open).and_then(Result::ok);
        Self {
            backend,
            reader: Reader::open().ok(),
            notifications: kernel.and_then(|kernel| kernel.notifications().ok().map(|wake| (kernel, wake))),
            generation: None,
            traces: families.iter().map(|family| (*family, Traces::default())).collect(),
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
    /// since then.
    pub(super) fn check(&mut self, own_transactions: usize) -> Option<Sign> {
        let reader = self.reader.as_mut()?;
        let generation = reader.generation().ok()?;
        let commits =
            self.generation.replace(generation).map(|before| generation.wrapping_sub(before) as usize);
        // Our own transactions matter only when they create the chain that we watch.
        let has_base_chains = self.backend == Backend::Nftables
            && self.traces.iter().all(|(_, traces)| traces.base_chain.is_some());
        if commits == Some(0) || (has_base_chains && commits == Some(own_transactions)) {
            return None;
        }
        let mut strongest = None;
        for (family, last_traces) in &mut self.traces {
            let Ok(traces) = reader.read(*family) else { continue };
            let before = std::mem::replace(last_traces, traces);
            // kube-proxy may have recreated the chain that we had just added.
            let may_be_recreated = self.backend == Backend::Nftables
                && own_transactions > 0
                && before.base_chain.is_none()
                && traces.base_chain.is_some()
                && commits > Some(own_transactions);
            let sign = traces.sign(before, self.backend, own_transactions > 0);
            strongest = strongest.max(sign).max(may_be_recreated.then_some(Sign::Disturbed));
        }
        strongest
    }

    /// Returns the nftables handles of a family as of the last call of [`Self::check`].
    pub(super) fn traces(&self, family: Family) -> Traces {
        self.traces.iter().find(|(of, _)| *of == family).map(|(_, traces)| *traces).unwrap_or_default()
    }

    /// Checks legacy iptables for kube-proxy's canary chain.
    ///
    /// Legacy iptables has no notifications, so a proxy with the iptables back end must list the table `nat`. That back end deletes the
    /// canary in its second sync after the canary appeared.
    pub(super) fn check_legacy_iptables(&self) -> impl Future<Output = Option<Sign>> + use<> {
        let family =
            self.traces.first().map(|(family, _)| *family).filter(|_| self.backend == Backend::Iptables);
        async move {
            let family = family.filter(|family| migrate::has_legacy_nat(*family))?;
            let tool = Tool::system(family);
            if tool.uses_nftables().await.ok()? {
                return None;
            }
            let saved = iptables::parse(&tool.save_table("nat").await.ok()?);
            let nat = saved.get("nat")?;
            (nat.contains_key(CANARY) || nat.contains_key(IPVS_CANARY)).then_some(Sign::Iptables)
        }
    }
}
