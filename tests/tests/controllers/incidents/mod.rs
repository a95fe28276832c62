//! Causes ordinary incidents on kube-apiserver. At the default log level, `logs --object` must show the cause of each incident.
//!
//! The incidents happen concurrently, so they share one server and one log. The objects have neutral names that do not hint at the
//! cause. The test's output (`--nocapture`) can therefore be used to check whether a reader finds the cause from the log alone.

mod allocation;
mod cluster;
mod endpoints;

use std::panic::AssertUnwindSafe;

use futures::FutureExt as _;
use futures::future::join_all;

use self::cluster::Cluster;

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn the_default_log_explains_each_incident() {
    let cluster = &Cluster::start().await;
    let incidents = [
        ("wrong selector", endpoints::wrong_selector(cluster).boxed_local()),
        ("deleted Service", endpoints::deleted_service(cluster).boxed_local()),
        ("failed Node", endpoints::failed_node(cluster).boxed_local()),
        ("blocked writes", endpoints::blocked_writes(cluster).boxed_local()),
        ("renamed port", endpoints::renamed_port(cluster).boxed_local()),
        ("stopped pods", endpoints::stopped_pods(cluster).boxed_local()),
        ("drained Node", endpoints::drained_node(cluster).boxed_local()),
        ("full pool", allocation::full_pool(cluster).boxed_local()),
        ("reused node port", allocation::reused_node_port(cluster).boxed_local()),
    ];
    let failures = incidents.map(|(name, incident)| {
        AssertUnwindSafe(incident).catch_unwind().map(move |result| result.is_err().then_some(name))
    });
    let unexplained: Vec<&str> = join_all(failures).await.into_iter().flatten().collect();
    // This incident comes last, because the Services of the other incidents could get addresses from its ServiceCIDR.
    allocation::service_cidr_in_use(cluster).await;
    assert!(unexplained.is_empty(), "the log does not explain {unexplained:?}");
}
