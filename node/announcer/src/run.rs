//! Starts and stops one announcer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use k8s_openapi::api::core::v1::Namespace;
use service_client::leadership::Leadership;
use service_controller::client::KubeApi;
use service_controller::readiness::Readiness;
use service_controller::report::{metrics::Metrics, reconcile::Listeners};
use service_controller::startup::Runtime;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::xxh3_64;

use crate::cluster::{Cluster, Scope};
use crate::error::Error;
use crate::metrics::AnnouncerMetrics;
use crate::node::{self, Input};
use crate::plan::model::{ClusterId, NodeId};
use crate::plan::rank::ProxyState;
use crate::plan::timers::Timers;

const API_QPS: f64 = 100.0;
const API_BURST: u32 = 200;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of an announcer.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The name of this node's Node object.
    pub node_name: String,
    /// The `spec.loadBalancerClass` that the announcer serves. With `None`, it serves the Services without a class.
    pub class: Option<String>,
    /// The namespace of MetalLB's IPAddressPools and L2Advertisements. With `None`, the announcer ignores those objects.
    pub metallb_namespace: Option<String>,
    /// Whether nodes with the label `node.kubernetes.io/exclude-from-external-load-balancers` announce too.
    pub ignore_exclude_label: bool,
    /// The address of the health check of this node's proxy. The election prefers nodes whose proxy is healthy.
    pub proxy_healthz: Option<SocketAddr>,
    /// The timers of the election.
    pub timers: Timers,
    /// The announcer's own metrics.
    pub metrics: AnnouncerMetrics,
    /// The metrics of the announcer's watches, requests and work queue.
    pub runtime_metrics: Metrics,
    /// The announcer is ready once it has joined the election, and stays ready during an outage of the API server.
    pub readiness: Readiness,
    /// Notified when the client's credentials were reloaded.
    pub renewed: Arc<Notify>,
}

/// Announces addresses until `shutdown` is cancelled, and then keeps announcing them until other announcers have taken them over.
///
/// The announcer uses the network namespace of the thread that polls this future, so use `block_on` if threads are in different namespaces.
pub async fn run(client: kube::Client, settings: Settings, shutdown: CancellationToken) -> Result<(), Error> {
    node::check_permission()?;
    let starting = settings.readiness.wait_for("election");
    let Some(cluster_id) = shutdown.run_until_cancelled(cluster_id(&client, settings.class.as_deref())).await
    else {
        return Ok(());
    };
    let (inputs, input_receiver) = mpsc::unbounded_channel();
    let (report_sender, reports) = mpsc::unbounded_channel();
    let identity = (cluster_id, NodeId::of(&settings.node_name));
    let packet_thread = node::start(
        identity,
        settings.timers,
        settings.metrics.clone(),
        (&inputs, input_receiver),
        report_sender,
    )?;

    // The watches outlive `shutdown`, because the handover needs them.
    let stop = CancellationToken::new();
    let _stop_on_return = stop.clone().drop_guard();
    let api = KubeApi::new(client, API_QPS, API_BURST, Leadership::without_election());
    let metrics = &settings.runtime_metrics;
    let failures = Arc::default();
    let mut runtime =
        Runtime::new(api, metrics, &Listeners::default(), &failures, &settings.readiness, &stop);
    runtime.retry_on_new_credentials(settings.renewed);
    let scope = Scope {
        node_name: settings.node_name,
        class: settings.class,
        metallb_namespace: settings.metallb_namespace,
        ignore_exclude_label: settings.ignore_exclude_label,
    };
    let cluster = Cluster::add_to(&mut runtime, scope, settings.metrics);
    // A send error can be ignored: if the thread has exited, `packet_thread` returns the cause.
    let send = |input| _ = inputs.send(input);
    let proxy = settings.proxy_healthz.map(|address| {
        send(Input::Proxy(ProxyState::Unknown));
        crate::proxy::follow(address, settings.readiness.wait_for("proxy"), |state| send(Input::Proxy(state)))
    });
    let follow_proxy = async {
        OptionFuture::from(proxy).await;
        std::future::pending::<()>().await;
    };
    let caches_synced = CancellationToken::new();
    let follow_cluster = async {
        tokio::select! {
            () = runtime.first_lists() => {}
            panic = runtime.panicked() => return Err(panic),
        }
        caches_synced.cancel();
        tokio::select! {
            result = runtime.run(&stop) => result,
            () = cluster.exchange(&inputs, reports, metrics.watches().health().clone(), starting) => Ok(()),
        }
    };
    let packet_thread = async {
        packet_thread.await?;
        if caches_synced.is_cancelled() {
            // `follow_cluster` returns when it has written the last conditions.
            std::future::pending::<()>().await;
        }
        Ok(())
    };
    let leave = async {
        shutdown.cancelled().await;
        send(Input::Leave);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        result = packet_thread => result,
        result = node::follow_interfaces(&inputs) => result.map_err(Error::Interfaces),
        result = follow_cluster => Ok(result?),
        () = follow_proxy => Ok(()),
        () = leave => Ok(()),
    }
}

/// Returns the ID that all announcers of the same election share. The ID is needed because the announcers of several clusters and load
/// balancer classes can share a link.
async fn cluster_id(client: &kube::Client, class: Option<&str>) -> ClusterId {
    let namespaces = kube::Api::<Namespace>::all(client.clone());
    let mut failures = 0_u32;
    loop {
        let error = match tokio::time::timeout(REQUEST_TIMEOUT, namespaces.get("kube-system")).await {
            Ok(Ok(namespace)) => {
                let uid = namespace.metadata.uid.unwrap_or_default();
                return ClusterId(xxh3_64(format!("{uid}/{}", class.unwrap_or_default()).as_bytes()));
            }
            Ok(Err(error)) => service_client::error::with_causes(&error),
            Err(timeout) => timeout.to_string(),
        };
        failures = failures.wrapping_add(1);
        if failures.is_power_of_two() {
            tracing::warn!(%error, "cannot get the Namespace kube-system, which identifies the cluster; retrying");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
