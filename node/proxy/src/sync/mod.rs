//! Keeps the kernel's tables equal to the plan: a small transaction for a small change, and a full sync when the state of a table is
//! unknown.
//!
//! This module tracks the expected contents of the tables, the Services that are waiting to be written, and the Services that the kernel
//! rejected. It has no API client and no clock: the time is an argument, and the kernel is a [`Kernel`].

mod compare;
mod family;
mod full;
mod inputs;
mod support;
mod writer;

use std::time::Instant;

use service_api::address::Family;

pub use inputs::PlanInputs;
pub use writer::Report;

use crate::{
    conntrack::FrontendAddress,
    endpoint::ServiceKey,
    nft::{
        diff::Table,
        model::NatOrder,
        op::Op,
        run::{Interference, Kernel, RunError},
    },
    plan::RuleLayout,
    track::Touched,
};
use family::{FamilySync, Support};
use writer::Writer;

/// Syncs the nftables tables of a node.
#[derive(Debug)]
pub struct Syncer<K> {
    kernel: K,
    families: Vec<FamilySync>,
    /// The expected value of the kernel's change counter (its generation). Any other value means that another process changed a table.
    generation: Option<u32>,
}

impl<K: Kernel> Syncer<K> {
    /// Manages the tables of these families in kube-proxy's layout, starting with a full sync.
    pub fn new(kernel: K, families: &[Family]) -> Self {
        let families =
            families.iter().map(|family| FamilySync::new(*family, RuleLayout::default())).collect();
        Self { kernel, families, generation: None }
    }

    /// Selects the layout. The next step converts an existing table without interrupting traffic.
    #[must_use]
    pub fn with_layout(mut self, layout: RuleLayout) -> Self {
        for sync in &mut self.families {
            *sync = FamilySync::new(sync.family, layout);
        }
        self
    }

    /// Sets when the NAT rules run relative to iptables. Call this after [`Self::with_layout`], which resets the tables.
    pub(crate) fn with_nat_order(mut self, order: NatOrder) -> Self {
        for sync in &mut self.families {
            sync.table.nat_order = order;
        }
        self
    }

    pub(crate) const fn kernel(&self) -> &K {
        &self.kernel
    }

    /// The planned table of a family. Tests compare it with the kernel's.
    pub fn table(&self, family: Family) -> Option<&Table> {
        self.families.iter().find(|sync| sync.family == family).map(|sync| &sync.table)
    }

    /// Queues the changes for [`Self::step`].
    pub fn touch(&mut self, touched: &Touched, inputs: PlanInputs<'_>) {
        for sync in &mut self.families {
            if sync.is_skipped() && sync.is_needed(inputs) {
                sync.support = Support::Unknown;
            }
            // Nothing needs to be queued, because the pending full sync plans every Service that the kernel has not rejected.
            if sync.needs_full_sync && sync.rejected.is_empty() {
                continue;
            }
            sync.pending_services.extend(touched.services.iter().cloned());
            sync.base_changed |= touched.base || touched.everything;
            if touched.everything {
                sync.pending_services.extend(inputs.cluster.services().map(|(key, _)| key.clone()));
                sync.pending_services.extend(sync.table.services().cloned());
            }
        }
    }

    /// Whether [`Self::step`] has anything to do now.
    pub fn has_work(&self, now: Instant) -> bool {
        self.families.iter().any(|sync| sync.may_sync(now) && !sync.is_settled())
    }

    /// Whether all planned rules are in the kernel. Services whose rules the kernel rejects are ignored.
    pub fn is_settled(&self) -> bool {
        self.families.iter().all(FamilySync::is_settled)
    }

    pub(crate) fn lagging_families(&self) -> Vec<Family> {
        self.families.iter().filter(|sync| !sync.is_settled()).map(|sync| sync.family).collect()
    }

    /// Whether a table may be missing or damaged, so that the next step should not be delayed.
    pub(crate) fn needs_full_sync(&self) -> bool {
        self.families.iter().any(|sync| sync.needs_full_sync && !sync.is_skipped())
    }

    /// The Services that the kernel rejects.
    pub fn rejected(&self) -> impl Iterator<Item = &ServiceKey> {
        self.families.iter().flat_map(|sync| sync.rejected.keys())
    }

    /// Returns and resets the UDP frontends that full syncs removed. These frontends may have stale conntrack entries, even if no
    /// watch event ever arrives for their Services.
    pub(crate) fn take_removed_frontends(&mut self) -> Vec<FrontendAddress> {
        self.families.iter_mut().flat_map(|sync| std::mem::take(&mut sync.removed_frontends)).collect()
    }

    /// When to call [`Self::run_overdue_work`] next.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.families.iter().filter_map(FamilySync::next_deadline).min()
    }

    /// Does a full sync if one is needed, and otherwise writes as many waiting changes as fit into one transaction.
    pub fn step(&mut self, inputs: PlanInputs<'_>, now: Instant) -> Report {
        self.for_each_family(now, |sync, writer| {
            let result = if sync.needs_full_sync {
                sync.full_sync(writer, inputs)
            } else {
                sync.update(writer, inputs)
            };
            if let Err(error) = result {
                sync.record_sync_failure(error, writer);
            }
        })
    }

    /// Deletes unused chains, and queues the retries and repairs that are due.
    pub fn run_overdue_work(&mut self, now: Instant) -> Report {
        self.for_each_family(now, |sync, writer| {
            let due = sync.rejected.iter().filter(|(_, retry)| retry.at <= now);
            sync.pending_services.extend(due.map(|(key, _)| key.clone()));
            if !sync.needs_full_sync {
                sync.delete_unused_chains(writer);
            }
        })
    }

    /// Runs `work` for each family that is not backing off.
    fn for_each_family(&mut self, now: Instant, work: impl Fn(&mut FamilySync, &mut Writer<'_>)) -> Report {
        let mut report = Report::default();
        for sync in self.families.iter_mut().filter(|sync| sync.may_sync(now)) {
            let (kernel, generation, family) = (&mut self.kernel, &mut self.generation, sync.family);
            work(sync, &mut Writer { kernel, generation, family, now, report: &mut report });
        }
        // A write also reads the kernel's pending notifications. Notifications that were read no longer wake the caller, so they must be
        // handled here.
        self.notified(now);
        report
    }

    /// Reads the kernel's notifications, and schedules the repair of a table that another process changed.
    pub fn notified(&mut self, now: Instant) {
        for sync in &mut self.families {
            sync.check_interference(&mut self.kernel, now);
            sync.start_due_repair(now);
        }
    }

    /// Queues an immediate full sync of each table that another process may have changed. Returns whether there is such a table.
    ///
    /// Also queues an update if `route_localnet` changed.
    pub fn resync(&mut self) -> Result<bool, RunError> {
        let mut any = false;
        for sync in &mut self.families {
            let changed = match self.kernel.interference(sync.family) {
                Some(interference) => interference != Interference::None || sync.repair_at.is_some(),
                None => self.generation != Some(self.kernel.generation()?),
            };
            sync.needs_full_sync |= changed;
            any |= changed;
            let routes_loopback = self.kernel.routes_loopback();
            sync.base_changed |=
                std::mem::replace(&mut sync.table.routes_loopback, routes_loopback) != routes_loopback;
        }
        Ok(any)
    }

    /// Deletes the tables.
    pub fn clean_up(&mut self) -> Result<(), RunError> {
        for sync in &mut self.families {
            let snapshot = self.kernel.read(sync.family)?;
            if snapshot.table.is_some() {
                compare::check_table_owner(&snapshot, sync.family)?;
                self.kernel.apply(&[Op::DeleteTable], sync.family)?;
            }
            sync.needs_full_sync = true;
            sync.last_full_sync = None;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
