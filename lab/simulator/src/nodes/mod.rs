//! Simulated nodes: Node objects, a trivial scheduler, kubelets without containers, and the handling of pods on lost nodes.
//!
//! A pod that is bound to a simulated node gets an address from the node's pod range. It starts, becomes ready, fails, flaps and terminates
//! on a timeline that its annotations specify. By default, no process runs and no port is open. A pure function ([`lifecycle`]) computes
//! the pod's state at any time. This module calls that function on each watch event or timer, and writes the result through the same API
//! code that HTTP requests use.
//!
//! With `lab --network`, pods have real processes and ports. A [`Prober`] then executes their probes, and its results take
//! precedence over the timeline.

use std::sync::Arc;

mod clock;
mod kubelet;
mod lifecycle;
mod loss;
mod probes;
mod probing;
mod registration;
mod runner;
mod scheduler;
pub mod simulated_node;
mod taints;

#[cfg(test)]
mod tests;

pub(crate) use loss::{Delays, monitor_nodes};
pub use probing::{ProbeResult, Termination};
pub use registration::stored;
pub(crate) use runner::run;
pub use runner::{ProbeRequest, Prober};
pub(crate) use scheduler::matches_node_selection;
pub use simulated_node::{Settings, SettingsError, SimulatedNode, simulated_nodes};
pub(crate) use taints::untolerated_taint;

/// Namespace and name of a pod.
type Key = (Arc<str>, Arc<str>);
