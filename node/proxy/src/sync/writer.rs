//! Sends transactions to the kernel and counts them.

use std::{collections::HashSet, time::Instant};

use service_api::address::Family;

use crate::{
    endpoint::ServiceKey,
    nft::{
        op::Op,
        run::{Kernel, RunError},
    },
};

/// No further Service is added to a transaction once it has this many steps.
pub(super) const STEPS_PER_TRANSACTION: usize = 1000;

/// The result of a call of the syncer, for the log, metrics and Events.
#[derive(Debug, Default)]
pub struct Report {
    /// The number of committed transactions.
    pub transactions: usize,
    /// The number of steps in those transactions.
    pub steps: usize,
    /// The size of the largest transaction, in bytes.
    pub largest: usize,
    /// The Services whose rules the kernel rejected, each with the error.
    pub rejected: Vec<(ServiceKey, RunError)>,
    /// The error that stopped the remaining work, if any.
    pub stopped: Option<RunError>,
    /// The number of steps with which a full sync corrected an existing table or restored a deleted table.
    pub repairs: usize,
}

impl Report {
    /// Adds the report of another call to this one.
    pub fn merge(&mut self, other: Self) {
        self.transactions += other.transactions;
        self.steps += other.steps;
        self.largest = self.largest.max(other.largest);
        self.rejected.extend(other.rejected);
        self.stopped = self.stopped.take().or(other.stopped);
        self.repairs += other.repairs;
    }
}

/// The context of one call of the syncer, for one family.
pub(super) struct Writer<'a> {
    pub(crate) kernel: &'a mut dyn Kernel,
    /// The expected value of the kernel's change counter (its generation). Any other value means that another process changed a table.
    pub(crate) generation: &'a mut Option<u32>,
    pub(crate) family: Family,
    pub(crate) now: Instant,
    pub(crate) report: &'a mut Report,
}

impl Writer<'_> {
    /// Applies the steps atomically.
    pub(super) fn commit(&mut self, steps: &[Op]) -> Result<(), RunError> {
        if steps.is_empty() {
            return Ok(());
        }
        let bytes = self.kernel.apply(steps, self.family)?;
        // Each commit increments the generation. The kernel skips zero when the counter wraps around.
        *self.generation = self.generation.map(|number| number.checked_add(1).unwrap_or(1));
        self.report.transactions += 1;
        self.report.steps += steps.len();
        self.report.largest = self.report.largest.max(bytes);
        Ok(())
    }

    /// Applies the steps atomically if they fit into the send buffer, and otherwise splits them into several transactions.
    ///
    /// A split first builds the new chains and sets, which no packet can reach yet. The remaining steps are then likely to fit into one
    /// transaction. After an error, some of the steps may have been applied.
    pub(super) fn commit_or_split(&mut self, steps: &[Op]) -> Result<(), RunError> {
        match self.commit(steps) {
            Err(error) if error.is_too_large() => {
                let (unreachable, rest) = partition_unreachable(steps);
                self.commit_in_pieces(&unreachable)?;
                self.commit_in_pieces(&rest)
            }
            result => result,
        }
    }

    fn commit_in_pieces(&mut self, steps: &[Op]) -> Result<(), RunError> {
        match (self.commit(steps), steps) {
            (Err(error), [step]) if error.is_too_large() => Err(RunError::Rejected {
                step: step.to_string(),
                source: std::io::Error::other(
                    "larger than the netlink send buffer; raise net.core.wmem_max or use --rule-layout=shared",
                ),
            }),
            (Err(error), _) if error.is_too_large() => {
                steps.chunks(steps.len().div_ceil(2)).try_for_each(|half| self.commit_in_pieces(half))
            }
            (result, _) => result,
        }
    }
}

/// Separates the steps that build new chains and sets from the remaining steps.
fn partition_unreachable(steps: &[Op]) -> (Vec<Op>, Vec<Op>) {
    let (mut new_chains, mut deleted) = (HashSet::new(), HashSet::new());
    for op in steps {
        match op {
            Op::DeleteSet(name) | Op::DeleteChain(name) => deleted.extend([name]),
            // The steps that recreate an object must keep their order.
            Op::AddAffinitySet(set) if deleted.contains(&set.name) => return (Vec::new(), steps.to_vec()),
            Op::AddChain(chain) if deleted.contains(&chain.name) => return (Vec::new(), steps.to_vec()),
            Op::AddChain(chain) => new_chains.extend([&chain.name]),
            _ => {}
        }
    }
    steps.iter().cloned().partition(|step| match step {
        Op::AddRule { chain, .. } | Op::AddSharedRule { chain, .. } => new_chains.contains(chain),
        Op::AddTable
        | Op::AddContainer(_)
        | Op::AddAffinitySet(_)
        | Op::AddChain(_)
        | Op::AddSharedSet(_) => true,
        _ => false,
    })
}
