//! A full sync: reads the kernel's table and corrects what differs from the plan.

use std::ops::Range;

use super::{
    compare::{Comparison, Leftovers, check_table_owner, set_types_match},
    family::FamilySync,
    inputs::PlanInputs,
    writer::{STEPS_PER_TRANSACTION, Writer},
};
use crate::{
    endpoint::ServiceKey,
    names::Name,
    nft::{diff::Change, op::Op, run::RunError, wire::Snapshot},
};

impl FamilySync {
    pub(super) fn full_sync(
        &mut self,
        writer: &mut Writer<'_>,
        inputs: PlanInputs<'_>,
    ) -> Result<(), RunError> {
        self.check_support(writer.kernel, inputs)?;
        if self.is_skipped() {
            self.table_retry = None;
            return Ok(());
        }
        let steps_before = writer.report.steps;
        let rejections_before = writer.report.rejected.len();
        let actual = self.read(writer)?;
        self.table.routes_loopback = writer.kernel.routes_loopback();
        self.plan_all(inputs, &actual);
        self.removed_frontends.extend(self.compare(&actual).removed_frontends());
        writer.commit_or_split(&self.compare(&actual).base_steps())?;
        self.write_services(writer, &actual)?;
        if writer.report.rejected.len() > rejections_before {
            // Other Services may take over the frontends of the rejected Services, so the next step compares again.
            for (key, _) in &writer.report.rejected[rejections_before..] {
                self.table.put(key, None);
            }
        } else {
            writer.commit_or_split(&self.compare(&actual).leave_shared_layout())?;
            self.remove_leftovers(writer, &actual)?;
            self.needs_full_sync = false;
        }
        if actual.table.is_some() || self.last_full_sync.is_some() {
            let repair_steps = writer.report.steps - steps_before;
            writer.report.repairs += repair_steps;
        }
        self.last_full_sync = Some(writer.now);
        self.table_retry = None;
        Ok(())
    }

    const fn compare<'a>(&'a self, actual: &'a Snapshot) -> Comparison<'a> {
        Comparison { planned: &self.table, actual, family: self.family }
    }

    /// Reads the table, and leaves it in a state that can be corrected step by step.
    fn read(&mut self, writer: &mut Writer<'_>) -> Result<Snapshot, RunError> {
        let family = self.family;
        // Discard the pending reports of changes by other processes, because the read below sees all of those changes.
        writer.kernel.interference(family);
        self.repair_at = None;
        *writer.generation = Some(writer.kernel.generation()?);
        let actual = writer.kernel.read(family)?;
        check_table_owner(&actual, family)?;
        if !set_types_match(&actual, family) {
            tracing::warn!(%family, "nftables table kube-proxy has sets of unexpected types; recreating it");
            writer.commit(&[Op::DeleteTable])?;
            return Ok(Snapshot::default());
        }
        if self.last_full_sync.is_some() && actual.chains.values().all(|chain| chain.rules.is_empty()) {
            tracing::debug!(%family, "the nftables table was deleted or flushed by another process; restoring it");
        }
        if actual.dormant {
            // Adding the table again clears its `dormant` flag. The kernel does not allow that in a transaction that changes base chains.
            writer.commit(&[Op::AddTable])?;
        }
        Ok(actual)
    }

    /// Plans all Services. In the shared layout, each endpoint keeps the map slot and the affinity ID that it already has in the kernel.
    ///
    /// If the kernel has rejected a Service, that Service keeps its last accepted rules. Incremental updates try its new rules again.
    fn plan_all(&mut self, inputs: PlanInputs<'_>, actual: &Snapshot) {
        self.table.set_base(inputs.plan_base(&self.table, self.family), &mut Change::default());
        if let Some(capacity) = &mut self.table.capacity {
            capacity.include_existing(|name| actual.chains.contains_key(name));
        }
        self.rejected.retain(|key, _| inputs.cluster.service(key).is_some());
        self.pending_services.retain(|key| self.rejected.contains_key(key));
        self.base_changed = false;
        let planned = self.table.services();
        let deleted: Vec<ServiceKey> =
            planned.filter(|key| inputs.cluster.service(key).is_none()).cloned().collect();
        let keys = inputs.cluster.services().map(|(key, _)| key).chain(&deleted);
        for key in keys.filter(|key| !self.rejected.contains_key(*key)) {
            let mut part = inputs.plan_service(key, &self.table, self.family);
            if let Some(part) = &mut part {
                let previous = actual.shared_part(&part.shared);
                part.shared.inherit(&previous, &mut self.table.last_affinity_id);
            }
            self.table.put(key, part);
        }
    }

    fn remove_leftovers(&mut self, writer: &mut Writer<'_>, actual: &Snapshot) -> Result<(), RunError> {
        let Leftovers { references, endpoint_chains, sets, mut stale_chains } =
            self.compare(actual).leftovers();
        references.chunks(STEPS_PER_TRANSACTION).try_for_each(|steps| writer.commit_or_split(steps))?;
        for names in endpoint_chains.chunks(STEPS_PER_TRANSACTION / 2) {
            let steps = |op: fn(Name) -> Op| names.iter().cloned().map(op).collect::<Vec<_>>();
            let flush = steps(Op::FlushChain);
            // An older kernel may still hold a reference to the chains.
            if writer.commit(&[flush.clone(), steps(Op::DeleteChain)].concat()).is_err() {
                writer.commit_or_split(&flush)?;
                stale_chains.extend_from_slice(names);
            }
        }
        sets.chunks(STEPS_PER_TRANSACTION).try_for_each(|steps| writer.commit_or_split(steps))?;
        let since = |name| self.unused_chains.get(name).copied().unwrap_or(writer.now);
        self.unused_chains = stale_chains.iter().map(|name| (name.clone(), since(name))).collect();
        Ok(())
    }

    /// Writes the Services in batches, holding the steps of only one batch in memory.
    fn write_services(&mut self, writer: &mut Writer<'_>, actual: &Snapshot) -> Result<(), RunError> {
        let mut keys: Vec<ServiceKey> = self.table.services().cloned().collect();
        keys.sort_unstable();
        let (mut steps, mut services) = (Vec::new(), Vec::new());
        for key in keys {
            let start = steps.len();
            steps.extend(self.compare(actual).service_steps(&key));
            if steps.len() > start {
                services.push((key, start..steps.len()));
            }
            if steps.len() >= STEPS_PER_TRANSACTION {
                self.write_batch(writer, &steps, &services)?;
                steps.clear();
                services.clear();
            }
        }
        self.write_batch(writer, &steps, &services)
    }

    /// Writes the steps of `services`, whose ranges in `steps` are adjacent. If the kernel rejects the steps, bisects the list to find the
    /// Services that are at fault.
    fn write_batch(
        &mut self,
        writer: &mut Writer<'_>,
        steps: &[Op],
        services: &[(ServiceKey, Range<usize>)],
    ) -> Result<(), RunError> {
        let result = match services {
            [] => Ok(()),
            [(_, range)] => writer.commit_or_split(&steps[range.clone()]),
            [(_, first), .., (_, last)] => writer.commit(&steps[first.start..last.end]),
        };
        let Err(error) = result else { return Ok(()) };
        if !self.is_fault_of_service(&error, writer) {
            return Err(error);
        }
        if let [(key, _)] = services {
            self.record_rejection(key, error, writer);
            return Ok(());
        }
        services.chunks(services.len().div_ceil(2)).try_for_each(|half| self.write_batch(writer, steps, half))
    }
}
