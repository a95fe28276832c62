//! Runs a controller on kube-runtime's `Controller`, and adds paced writes, a fair concurrency limit and a report of each reconcile.
//!
//! ```text
//! cache -> Feed -> mapper -> kube's Controller -> due? -> permit? -> Reconciler::reconcile -> report -> Action
//! ```
//!
//! `run` connects these steps. `schedule` decides when a key is due. `limiter` limits the concurrency, and decides which due key gets the
//! next permit to run. `pacing` spreads the writes of a key over time. `schedule`, `limiter` and `pacing` do no I/O.

mod attempt;
mod changes;
mod limiter;
pub mod pacing;
mod patch;
mod queue;
mod run;
mod schedule;
#[cfg(test)]
mod tests;

pub use attempt::{Attempt, WriteTarget};
pub use changes::{Change, Changes, Feed};
pub use patch::Patcher;
pub use queue::{Placeholder, WorkQueue, itself};
pub use run::{Error, Outcome, Reconciler, Shadow};
pub(crate) use run::{Reports, run};
pub use schedule::WorkItem;
