//! Simulated nodes, pods and workload controllers for the lab, and `lab --demo`.
//!
//! The simulator is an in-process client of [`service_lab_apiserver::local`]. It uses neither HTTP nor the store directly.

#![cfg_attr(doc, doc(hidden))]

use std::sync::Arc;

use service_api::keys;
use service_lab_apiserver::{local, registry};
use service_lab_store as store;
use tokio_util::sync::CancellationToken;

use self::local::Local;
use self::nodes::SimulatedNode;
use self::registry::verbs::Api;

pub mod demo;
mod events;
pub mod nodes;
mod workloads;

#[cfg(test)]
mod testing;

/// Runs the simulated nodes and the workload controllers until `closing` is cancelled. Returns immediately if there are no nodes.
///
/// With `lab --network`, pods have real processes and ports, and the caller passes a `prober` that executes their probes.
pub async fn run(
    api: Arc<Api>,
    simulated_nodes: Vec<SimulatedNode>,
    prober: Option<Arc<dyn nodes::Prober>>,
    closing: CancellationToken,
) {
    if simulated_nodes.is_empty() {
        return;
    }
    let kubelets = Local::new(Arc::clone(&api), "kubelet");
    let controllers = Local::new(api, keys::UPSTREAM_MANAGER);
    let (nodes, node_loss, workloads) = tokio::join!(
        nodes::run(&kubelets, simulated_nodes, prober, closing.cancelled()),
        nodes::monitor_nodes(&controllers, nodes::Delays::default(), closing.cancelled()),
        workloads::run(&controllers, closing.cancelled()),
    );
    for error in [nodes.err(), node_loss.err(), workloads.err()].into_iter().flatten() {
        tracing::error!(%error, "the simulator stopped");
    }
}
