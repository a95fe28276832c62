//! Does the work of a startup without writing a rule, as part of the preflight check. If the memory limit is too low, the kernel then kills
//! the process that runs the check, and not the proxy.

use std::{hint::black_box, pin::pin, time::Duration};

use futures::StreamExt as _;
use kube::Client;
use prometheus_client::metrics::gauge::Gauge;

use super::{
    Settings,
    backend::Dataplane,
    preflight::{PreflightError, node_view},
    watches::{Input, Synced, watches},
};
use crate::{sync::PlanInputs, track::Cluster};

/// Extra memory to allocate, because a serving proxy also needs memory for its other threads, its servers and its metrics.
const RESERVE: usize = 4 << 20;
/// The timeout for all lists together.
const LIST_TIMEOUT: Duration = Duration::from_mins(3);

/// Loads the cluster and the node's rules, and builds the first sync. This takes as much memory as starting the proxy, so a process that
/// already serves the node must not call this function.
pub async fn rehearse(client: &Client, settings: &Settings) -> Result<(), PreflightError> {
    tracing::info!("building the rules without writing them; if the log ends here, raise the memory limit");
    // The reserve is filled with ones, because pages of zeros would never become resident.
    let _reserve = black_box(vec![1_u8; RESERVE]);
    let cluster = tokio::time::timeout(LIST_TIMEOUT, load(client, settings)).await.map_err(|_| {
        PreflightError::Api {
            resource: "services and endpointslices".to_owned(),
            cause: format!("the lists were not complete within {} s", LIST_TIMEOUT.as_secs()),
        }
    })?;
    let node = node_view(&cluster, settings)?;
    let rules = settings.rules_on(&node.info);
    Dataplane::rehearse(PlanInputs { cluster: &cluster, node: &node, settings: &rules }, settings).await?;
    tracing::info!(services = cluster.services().count(), "built the rules");
    Ok(())
}

async fn load(client: &Client, settings: &Settings) -> Cluster {
    let mut cluster = settings.empty_cluster();
    let mut inputs = pin!(watches(client, settings, Gauge::default()));
    let mut synced = Synced::default();
    while !synced.complete()
        && let Some(input) = inputs.next().await
    {
        synced.record(&input);
        match input {
            Input::Service(event) => drop(cluster.on_service(settings.drop_ignored_fields(event))),
            Input::Slice(event) => drop(cluster.on_slice(event)),
            Input::Node(event) => drop(cluster.on_node(event)),
            Input::Cidr(event) => drop(cluster.on_cidr(event)),
            Input::NoCidrs { .. } => {}
        }
    }
    cluster
}
