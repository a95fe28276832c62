//! How a controller runs: on kube-runtime's `Controller`, with pacing, a fair limiter and reports.
//!
//! ```text
//! WorkQueue::enqueue -> kube's Controller -> due? -> permit? -> Reconciler::reconcile -> report -> Action
//! ```
//!
//! `run` connects these steps. `schedule` decides when a key is due, and `limiter` decides which due key goes next. Neither of the two does
//! any I/O.

mod attempt;
mod limiter;
pub mod pacing;
mod patch;
mod queue;
mod run;
mod schedule;
#[cfg(test)]
mod tests;

pub use attempt::{Attempt, WriteTarget};
pub use patch::Patcher;
pub use queue::WorkQueue;
pub use run::{Error, Outcome, Reconciler, Shadow};
pub(crate) use run::{Reports, run};
pub use schedule::WorkItem;

#[allow(deprecated)]
pub use crate::compat::{pending, runner};
