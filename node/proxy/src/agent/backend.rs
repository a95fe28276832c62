//! A common interface for the nftables and iptables back ends.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use service_api::address::Family;
use service_netlink::socket::Notifications;

use super::Settings;
use crate::{
    config::Backend,
    conntrack::FrontendAddress,
    endpoint::ServiceKey,
    iptables::IptablesSyncer,
    nft::{netlink::Netlink, run::RunError},
    sync::{PlanInputs, Report, Syncer},
    track::Touched,
};

pub(super) enum Dataplane {
    Nftables { syncer: Box<Syncer<Netlink>>, notifications: Notifications },
    Iptables(IptablesSyncer),
}

impl Dataplane {
    pub(super) async fn open(settings: &Settings) -> Result<Self, RunError> {
        let families = &settings.families;
        let localhost = settings.sysctls.route_localnet;
        Ok(match settings.backend {
            Backend::Nftables => {
                let kernel = Netlink::open()?.for_proxy(settings.proxy_name.as_deref());
                let notifications = kernel.notifications()?;
                Self::Nftables {
                    syncer: Box::new(
                        Syncer::new(kernel, families)
                            .with_layout(settings.layout)
                            .with_nat_order(settings.nat_order()),
                    ),
                    notifications,
                }
            }
            Backend::Iptables => Self::Iptables(
                IptablesSyncer::open(families, settings.iptables)
                    .await?
                    .with_sysctls(localhost, settings.sysctls.tcp_be_liberal),
            ),
        })
    }

    /// Reads the kernel's rules and builds the first sync. Writes nothing.
    pub(super) async fn rehearse(inputs: PlanInputs<'_>, settings: &Settings) -> Result<(), RunError> {
        match settings.backend {
            Backend::Nftables => {
                let kernel = Netlink::open()?.for_proxy(settings.proxy_name.as_deref()).dry_run();
                let mut syncer = Syncer::new(kernel, &settings.families)
                    .with_layout(settings.layout)
                    .with_nat_order(settings.nat_order());
                syncer.step(inputs, Instant::now()).stopped.map_or(Ok(()), Err)
            }
            Backend::Iptables => {
                IptablesSyncer::open(&settings.families, settings.iptables).await?.rehearse(inputs).await;
                Ok(())
            }
        }
    }

    /// Fails if the kernel does not support the rules that these settings need. Writes nothing.
    pub(super) async fn check_support(&mut self, inputs: PlanInputs<'_>) -> Result<(), RunError> {
        match self {
            Self::Nftables { syncer, .. } => syncer.check_support(inputs),
            Self::Iptables(syncer) => syncer.check_support(inputs).await,
        }
    }

    /// If an IP family cannot be synced because the kernel lacks options, returns an error that names those options.
    pub(super) fn missing_support(&self) -> Option<RunError> {
        match self {
            Self::Nftables { syncer, .. } => syncer.missing_support(),
            Self::Iptables(_) => None,
        }
    }

    /// Returns warnings about features that do not work on this kernel, although the proxy as a whole does.
    pub(super) fn warnings(&self) -> Vec<String> {
        match self {
            Self::Nftables { syncer, .. } => syncer.warnings(),
            Self::Iptables(_) => Vec::new(),
        }
    }

    /// Marks the rules that are affected by a change in the cluster, so that the next sync updates them.
    pub(super) fn touch(&mut self, touched: &Touched, inputs: PlanInputs<'_>) {
        match self {
            Self::Nftables { syncer, .. } => syncer.touch(touched, inputs),
            Self::Iptables(syncer) => syncer.touch(&touched.services),
        }
    }

    pub(super) fn has_work(&self) -> bool {
        let now = Instant::now();
        match self {
            Self::Nftables { syncer, .. } => syncer.has_work(now),
            Self::Iptables(syncer) => !syncer.is_settled() && syncer.retry_at().is_none_or(|at| at <= now),
        }
    }

    /// Whether the kernel has all pending changes.
    pub(super) fn is_settled(&self) -> bool {
        match self {
            Self::Nftables { syncer, .. } => syncer.is_settled(),
            Self::Iptables(syncer) => syncer.is_settled(),
        }
    }

    /// The families whose rules the last sync did not bring up to date.
    pub(super) fn lagging_families(&self) -> Vec<Family> {
        match self {
            Self::Nftables { syncer, .. } => syncer.lagging_families(),
            Self::Iptables(syncer) => syncer.failed().to_vec(),
        }
    }

    /// The Services whose rules the kernel rejects.
    pub(super) fn rejected(&self) -> BTreeSet<ServiceKey> {
        match self {
            Self::Nftables { syncer, .. } => syncer.rejected().cloned().collect(),
            Self::Iptables(syncer) => syncer.rejected().clone(),
        }
    }

    /// The UDP frontends of rules that an earlier process, or another program, had left in the kernel.
    pub(super) fn take_removed_frontends(&mut self) -> Vec<FrontendAddress> {
        match self {
            Self::Nftables { syncer, .. } => syncer.take_removed_frontends(),
            Self::Iptables(syncer) => syncer.take_removed_frontends(),
        }
    }

    /// Returns when the next delayed work, such as a retry, is due.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self {
            Self::Nftables { syncer, .. } => syncer.next_deadline(),
            Self::Iptables(syncer) => syncer.retry_at(),
        }
    }

    /// Does the delayed work that is due, such as deleting unused chains.
    pub(super) fn run_overdue_work(&mut self) -> Report {
        match self {
            Self::Nftables { syncer, .. } => syncer.run_overdue_work(Instant::now()),
            Self::Iptables(_) => Report::default(),
        }
    }

    pub(super) async fn step(&mut self, inputs: PlanInputs<'_>) -> Report {
        match self {
            Self::Nftables { syncer, .. } => syncer.step(inputs, Instant::now()),
            Self::Iptables(syncer) => syncer.sync(inputs, Instant::now()).await,
        }
    }

    /// Whether rules may be missing from the kernel. In that case, the next sync does not wait for the minimum sync period.
    pub(super) fn is_urgent(&self) -> bool {
        matches!(self, Self::Nftables { syncer, .. } if syncer.needs_full_sync())
    }

    /// Waits for the kernel to report a change, and schedules any repair. Cancel safe.
    pub(super) async fn notified(&mut self) {
        let Self::Nftables { syncer, notifications } = self else { return std::future::pending().await };
        notifications.readable().await;
        syncer.notified(Instant::now());
    }

    /// Whether another process may have changed the proxy's nftables tables since this data plane was opened.
    pub(super) fn has_seen_interference(&mut self) -> bool {
        let Self::Nftables { syncer, .. } = self else { return false };
        syncer.notified(Instant::now());
        syncer.kernel().has_seen_interference()
    }

    /// Deletes emptied chains before the process exits. kube-proxy does not rewrite an existing endpoint chain, so after a rollback to
    /// kube-proxy, an empty chain would lose that endpoint's traffic.
    pub(super) async fn finish(&mut self) {
        const GRACE: Duration = Duration::from_secs(1);
        let Self::Nftables { syncer, .. } = self else { return };
        syncer.run_overdue_work(Instant::now() + GRACE);
        // Kernels before 6.2 keep a reference to an unused chain for a moment.
        if syncer.next_deadline().is_some() {
            tokio::time::sleep(GRACE).await;
            syncer.run_overdue_work(Instant::now() + GRACE);
        }
    }

    /// Schedules a check for external changes.
    pub(super) fn resync(&mut self) {
        match self {
            Self::Nftables { syncer, .. } => {
                if let Err(error) = syncer.resync() {
                    tracing::warn!(%error, "cannot check the rules for external changes");
                }
            }
            Self::Iptables(syncer) => syncer.resync(),
        }
    }
}
