//! The state of one family's table, and its incremental updates.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::{BuildHasher as _, RandomState},
    time::{Duration, Instant},
};

use service_api::address::Family;

use super::{
    inputs::{PlanInputs, empty_table},
    writer::{STEPS_PER_TRANSACTION, Writer},
};
use crate::{
    conntrack::FrontendAddress,
    endpoint::ServiceKey,
    names::{self, Name},
    nft::{
        diff::{Change, Table},
        features::Feature,
        op::Op,
        run::{Interference, Kernel, RunError},
    },
    plan::RuleLayout,
};

/// How long an unused chain stays before it is deleted. Kernels before 6.2 keep a reference to such a chain for a moment.
const UNUSED_CHAIN_GRACE: Duration = Duration::from_secs(1);
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LONGEST_SERVICE_RETRY: Duration = Duration::from_mins(5);
const LONGEST_TABLE_RETRY: Duration = Duration::from_secs(30);
/// The minimum time from one full sync to a repair, so that two proxies do not undo each other's work in a tight loop.
const REPAIR_INTERVAL: Duration = Duration::from_millis(250);
/// The minimum time from one full sync to a repair if nftables notifications were lost. A program that rewrites large tables causes such
/// losses regularly.
const UNCERTAIN_REPAIR_INTERVAL: Duration = Duration::from_secs(10);

/// Exponential backoff.
#[derive(Debug, Clone, Copy)]
pub(super) struct Retry {
    pub(crate) at: Instant,
    wait: Duration,
}

impl Retry {
    fn after(before: Option<Self>, now: Instant, longest: Duration) -> Self {
        let wait = before.map_or(FIRST_RETRY, |before| (before.wait * 2).min(longest));
        Self { at: now + wait, wait }
    }
}

/// Whether the kernel has the features that one family needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Support {
    /// The features have not been tested yet.
    #[default]
    Unknown,
    /// All required features are present. Optional features may be missing.
    Sufficient,
    /// These required features are missing.
    Lacking(Vec<Feature>),
    /// These required features are missing, but no Service uses this IP family, so the family needs no table.
    Unneeded(Vec<Feature>),
}

#[derive(Debug)]
pub(super) struct FamilySync {
    pub(crate) family: Family,
    pub(crate) table: Table,
    pub(crate) support: Support,
    /// Whether the chains that all Services share may be out of date.
    pub(crate) base_changed: bool,
    pub(crate) pending_services: BTreeSet<ServiceKey>,
    pub(crate) rejected: BTreeMap<ServiceKey, Retry>,
    /// Empty chains to delete, and since when they have been unused.
    pub(crate) unused_chains: HashMap<Name, Instant>,
    /// UDP frontends that a full sync found in the kernel and removed.
    pub(crate) removed_frontends: BTreeSet<FrontendAddress>,
    /// Whether the kernel's table must be read before anything else is written.
    pub(crate) needs_full_sync: bool,
    /// When the last successful full sync began.
    pub(crate) last_full_sync: Option<Instant>,
    /// When to start a full sync because another process may have changed the table. Incremental updates continue until then.
    pub(crate) repair_at: Option<Instant>,
    pub(crate) table_retry: Option<Retry>,
}

impl FamilySync {
    pub(super) fn new(family: Family, layout: RuleLayout) -> Self {
        let mut table = empty_table(layout);
        // Session affinity records each client under the ID of its endpoint. The IDs start at a random value, because the kernel may still
        // hold clients under the IDs of an earlier process.
        table.last_affinity_id = u32::try_from(RandomState::new().hash_one(family) >> 34).unwrap_or(0);
        Self {
            family,
            table,
            support: Support::Unknown,
            base_changed: true,
            pending_services: BTreeSet::new(),
            rejected: BTreeMap::new(),
            unused_chains: HashMap::new(),
            removed_frontends: BTreeSet::new(),
            needs_full_sync: true,
            last_full_sync: None,
            repair_at: None,
            table_retry: None,
        }
    }

    pub(super) fn is_settled(&self) -> bool {
        self.is_skipped() || (!self.needs_full_sync && !self.base_changed && self.pending_services.is_empty())
    }

    pub(super) fn may_sync(&self, now: Instant) -> bool {
        !self.is_skipped() && self.table_retry.is_none_or(|retry| retry.at <= now)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if self.needs_full_sync {
            return self.table_retry.map(|retry| retry.at).into_iter().chain(self.repair_at).min();
        }
        let stale = self.unused_chains.values().map(|since| *since + UNUSED_CHAIN_GRACE);
        let rejected = self.rejected.iter().filter(|(key, _)| !self.pending_services.contains(*key));
        stale.chain(rejected.map(|(_, retry)| retry.at)).chain(self.repair_at).min()
    }

    /// Schedules a repair if another process may have changed the table. Returns whether such a change is certain.
    pub(super) fn check_interference(&mut self, kernel: &mut dyn Kernel, now: Instant) -> bool {
        let interference = kernel.interference(self.family);
        let interval = match interference {
            None | Some(Interference::None) => return false,
            Some(Interference::Possible) => UNCERTAIN_REPAIR_INTERVAL,
            Some(Interference::Certain) => REPAIR_INTERVAL,
        };
        let at = self.last_full_sync.map_or(now, |last| last + interval);
        self.repair_at = Some(self.repair_at.map_or(at, |earlier| earlier.min(at)));
        interference == Some(Interference::Certain)
    }

    pub(super) fn start_due_repair(&mut self, now: Instant) {
        if self.repair_at.take_if(|at| *at <= now).is_some() {
            self.needs_full_sync = true;
            // The other process may have removed the cause of the error that stopped the sync.
            if let Some(retry) = &mut self.table_retry {
                retry.at = retry.at.min(now + REPAIR_INTERVAL);
            }
        }
    }

    /// Writes the base (the chains that all Services share) if it changed, and then as many waiting Services as fit into one transaction.
    pub(super) fn update(&mut self, writer: &mut Writer<'_>, inputs: PlanInputs<'_>) -> Result<(), RunError> {
        if std::mem::take(&mut self.base_changed) {
            let mut change = Change::default();
            self.table.set_base(inputs.plan_base(&self.table, self.family), &mut change);
            let steps = self.table.steps(&change);
            writer.commit_or_split(&steps)?;
            self.track_stale_chains(writer, &steps, &change);
        }
        let (mut change, mut keys) = (Change::default(), Vec::new());
        while change.len() < STEPS_PER_TRANSACTION
            && let Some(key) = self.pending_services.pop_first()
        {
            self.table.set(&key, inputs.plan_service(&key, &self.table, self.family), &mut change);
            keys.push(key);
        }
        self.write_change(writer, inputs, &keys, change)
    }

    /// Writes a change of these Services. If the kernel rejects the change, bisects the list to find the Services that are at fault.
    fn write_change(
        &mut self,
        writer: &mut Writer<'_>,
        inputs: PlanInputs<'_>,
        keys: &[ServiceKey],
        change: Change,
    ) -> Result<(), RunError> {
        let steps = self.table.steps(&change);
        let transactions_before = writer.report.transactions;
        let result = if keys.len() == 1 { writer.commit_or_split(&steps) } else { writer.commit(&steps) };
        let Err(error) = result else {
            for key in keys {
                self.rejected.remove(key);
            }
            self.track_stale_chains(writer, &steps, &change);
            return Ok(());
        };
        self.table.revert(change);
        if !self.is_fault_of_service(&error, writer) {
            return Err(error);
        }
        if let [key] = keys {
            // A change that was split into several transactions may be only partly applied.
            self.needs_full_sync |= writer.report.transactions > transactions_before;
            self.record_rejection(key, error, writer);
            return Ok(());
        }
        keys.chunks(keys.len().div_ceil(2)).try_for_each(|half| {
            let mut change = Change::default();
            for key in half {
                self.table.set(key, inputs.plan_service(key, &self.table, self.family), &mut change);
            }
            self.write_change(writer, inputs, half, change)
        })
    }

    /// Whether the error is caused by the rules of one Service, so that writing the other Services should still succeed.
    pub(super) fn is_fault_of_service(&mut self, error: &RunError, writer: &mut Writer<'_>) -> bool {
        match error {
            RunError::Rejected { .. } => true,
            // The kernel returns the same error for a missing feature as for a chain that another process deleted. The Service is at fault
            // only if no other process changed the table.
            RunError::Conflict { needs: Some(_), .. } => !self.check_interference(writer.kernel, writer.now),
            _ => error.is_too_large(),
        }
    }

    pub(super) fn record_rejection(&mut self, key: &ServiceKey, error: RunError, writer: &mut Writer<'_>) {
        let retry = Retry::after(self.rejected.get(key).copied(), writer.now, LONGEST_SERVICE_RETRY);
        self.rejected.insert(key.clone(), retry);
        writer.report.rejected.push((key.clone(), error));
    }

    /// Records an error after which the contents of the kernel's table are unknown.
    pub(super) fn record_sync_failure(&mut self, error: RunError, writer: &mut Writer<'_>) {
        self.needs_full_sync = true;
        let reread_may_help = error.needs_resync();
        self.table_retry = Some(if reread_may_help && self.table_retry.is_none() {
            Retry { at: writer.now, wait: FIRST_RETRY / 2 }
        } else {
            Retry::after(self.table_retry, writer.now, LONGEST_TABLE_RETRY)
        });
        writer.report.stopped.get_or_insert(error);
    }

    /// Updates `unused_chains` after a commit. Chains that are in use again are kept, and newly unused chains are scheduled for deletion.
    fn track_stale_chains(&mut self, writer: &mut Writer<'_>, steps: &[Op], change: &Change) {
        for step in steps {
            if let Op::AddChain(chain) = step {
                self.unused_chains.remove(&chain.name);
            }
        }
        self.schedule_chain_deletion(writer, change.stale());
    }

    /// Schedules the deletion of chains that were just flushed. Endpoint chains are deleted now if the kernel allows it.
    fn schedule_chain_deletion(&mut self, writer: &mut Writer<'_>, chains: &[Name]) {
        let endpoints = chains.iter().filter(|name| names::of_endpoint(name));
        let steps: Vec<Op> = endpoints.map(|name| Op::DeleteChain(name.clone())).collect();
        let deleted = writer.commit(&steps).is_ok();
        let remaining = chains.iter().filter(|name| !(deleted && names::of_endpoint(name)));
        self.unused_chains.extend(remaining.map(|name| (name.clone(), writer.now)));
    }

    /// Deletes the chains that have been unused for long enough.
    pub(super) fn delete_unused_chains(&mut self, writer: &mut Writer<'_>) {
        let due: Vec<Name> = self
            .unused_chains
            .extract_if(|_, since| *since + UNUSED_CHAIN_GRACE <= writer.now)
            .map(|(name, _)| name)
            .collect();
        for names in due.chunks(STEPS_PER_TRANSACTION) {
            self.delete_chains(writer, names);
        }
    }

    fn delete_chains(&mut self, writer: &mut Writer<'_>, names: &[Name]) {
        let steps: Vec<Op> = names.iter().map(|name| Op::DeleteChain(name.clone())).collect();
        match (writer.commit(&steps), names) {
            (Err(RunError::Conflict { source, .. }), [name])
                if source.kind() != std::io::ErrorKind::NotFound =>
            {
                self.unused_chains.insert(name.clone(), writer.now);
            }
            (Ok(()), _) | (_, [_]) => {}
            // If another process may have changed the table, a full sync follows and finds the remaining chains.
            (Err(_), _) if self.check_interference(writer.kernel, writer.now) || self.repair_at.is_some() => {
            }
            (Err(_), _) => {
                names.chunks(names.len().div_ceil(2)).for_each(|half| self.delete_chains(writer, half));
            }
        }
    }
}
