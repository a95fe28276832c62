//! The logic of `probe`: which clients connect to which targets, and how the results are interpreted. The caller runs the pods.
//!
//! ```text
//!   objects -> plan -> manifests -> (pods run agent.sh) -> results -> cause of each failure -> verdict -> report
//! ```

mod cause;
mod connection;
mod manifests;
mod nodes;
mod plan;
mod report;
mod results;
#[cfg(test)]
mod tests;
mod verdict;

pub use connection::{CONNECT_TIMEOUT, Client, ClientKind, Connection, Outcome, Target, TargetKind};
pub use manifests::Template;
pub use plan::{Objects, Options, Plan, PlanError, Task};
pub use report::{ProbeReport, report};
pub use results::{Incomplete, Results};
