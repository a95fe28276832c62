//! Small stand-ins for the workload controllers: enough to give Services their pods and to let kubectl and Helm finish.
//!
//! `docs/lab-api.md` lists how they differ from upstream's controllers. Pure functions in [`rollout`], [`replicas`], `direct` and `claims`
//! make the decisions, and `runner` applies them.

mod claims;
mod direct;
pub mod replicas;
pub mod rollout;
mod runner;
mod template;

pub use runner::run;
