//! A Service with more endpoints than fit in one EndpointSlice.

use std::cmp::Reverse;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use super::{Demo, DemoError, SERVICES, SLICES, objects, write_table};
use crate::local::{DEPLOYMENTS, PODS};
use crate::registry::object::meta;
use crate::registry::verbs::Api;

/// A separate namespace, so that this Service's many pods do not appear when a user lists the namespace `demo`.
const NAMESPACE: &str = "demo-large";
/// One more pod than a slice holds. The number is kept low to leave room on the nodes, because the demo later suggests that the user
/// scale up another Deployment.
const REPLICAS: usize = 101;

/// Creates the Service and its pods, and prints the size of each of its slices. This needs two nodes.
///
/// # Errors
/// If the lab rejects an object, or the output is closed.
pub async fn show_slicing(api: &Arc<Api>, out: &mut (impl Write + Send)) -> Result<(), DemoError> {
    let demo = Demo { wait_timeout: Duration::from_mins(1), ..Demo::new(api) };
    demo.create_namespace(NAMESPACE).await?;
    demo.create(DEPLOYMENTS, "Deployment", NAMESPACE, &objects::large_deployment(REPLICAS))?;
    // Create the Service only once all pods are ready. If the controller saw the pods in several batches, it could start a second slice
    // before the first slice is full.
    let is_ready = |deployment: &Value| {
        deployment["spec"]["replicas"] == deployment["status"]["readyReplicas"].as_u64().unwrap_or(0)
    };
    demo.wait(DEPLOYMENTS, Some(NAMESPACE), |deployments| deployments.iter().all(is_ready)).await;
    let pods = demo.local.list(PODS, Some(NAMESPACE)).len();
    demo.create(SERVICES, "Service", NAMESPACE, &objects::large_service())?;
    demo.wait(SLICES, Some(NAMESPACE), |slices| slices.iter().map(size).sum::<usize>() >= pods).await;

    let mut slices = demo.local.list(SLICES, Some(NAMESPACE));
    slices.sort_by_key(|slice| Reverse(size(slice)));
    writeln!(out, "\nThe Service {NAMESPACE}/large has {pods} pods. A pod's change rewrites one slice:\n")?;
    let rows = slices.iter().map(|slice| [meta(slice, "name").to_owned(), size(slice).to_string()]);
    Ok(write_table(out, ["ENDPOINTSLICE", "ENDPOINTS"], rows)?)
}

fn size(slice: &Value) -> usize {
    slice["endpoints"].as_array().map_or(0, Vec::len)
}
