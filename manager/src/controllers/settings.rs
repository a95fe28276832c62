//! The settings of a set of controllers, named after upstream's flags.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use service_controller::controller::ControllerId;
use service_controller::lease::Candidate;
use service_controller::readiness::Readiness;
use service_controller::report::log::FailureLog;
use service_controller::report::metrics::Metrics;
use service_controller::report::reconcile::Listeners;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The settings of the controllers. The fields are named after upstream's flags.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The controllers that `--controllers` enables.
    pub controllers: BTreeSet<ControllerId>,
    /// `--max-endpoints-per-slice`
    pub max_endpoints_per_slice: usize,
    /// `--mirroring-max-endpoints-per-subset`
    pub mirroring_max_endpoints_per_subset: usize,
    /// `--concurrent-service-endpoint-syncs`
    pub concurrent_service_endpoint_syncs: usize,
    /// `--concurrent-endpoint-syncs`
    pub concurrent_endpoint_syncs: usize,
    /// `--mirroring-concurrent-service-endpoint-syncs`
    pub mirroring_concurrent_service_endpoint_syncs: usize,
    /// `--endpointslice-updates-batch-period`
    pub endpointslice_updates_batch_period: Duration,
    /// `--endpoint-updates-batch-period`
    pub endpoint_updates_batch_period: Duration,
    /// `--mirroring-endpointslice-updates-batch-period`
    pub mirroring_endpointslice_updates_batch_period: Duration,
    /// `--kube-api-qps`. There is no rate limit unless it is positive.
    pub kube_api_qps: f64,
    /// `--kube-api-burst`
    pub kube_api_burst: u32,
    /// `--leader-elect` and the related flags; `None` runs without an election.
    pub leader_election: Option<Candidate>,
    /// The metrics of the process.
    pub metrics: Metrics,
    /// The listeners that receive the report of each reconcile, in addition to the log.
    pub listeners: Listeners,
    /// The failure log, which all controllers of the process share.
    pub failures: Arc<FailureLog>,
    /// The grace period of a deleted ServiceCIDR. It gives allocators time to notice the deletion.
    pub service_cidr_grace: Duration,
    /// Signals that the caches are filled: the token is cancelled once every watched kind has been listed.
    pub ready: CancellationToken,
    /// The readiness checks, which fail until the caches are filled and the Lease is accessible.
    pub readiness: Readiness,
    /// Notified when there are new credentials. This ends the backoff of any request whose old credentials were rejected.
    pub renewed: Arc<Notify>,
}

impl Default for Settings {
    /// Upstream's defaults, except for the client's rate limits. The rate limits are higher, because an API server with API Priority and
    /// Fairness throttles its clients itself.
    fn default() -> Self {
        Self {
            controllers: ControllerId::UPSTREAM.into_iter().collect(),
            max_endpoints_per_slice: 100,
            mirroring_max_endpoints_per_subset: 1000,
            concurrent_service_endpoint_syncs: 8,
            concurrent_endpoint_syncs: 8,
            mirroring_concurrent_service_endpoint_syncs: 5,
            endpointslice_updates_batch_period: Duration::ZERO,
            endpoint_updates_batch_period: Duration::ZERO,
            mirroring_endpointslice_updates_batch_period: Duration::ZERO,
            kube_api_qps: 1000.0,
            kube_api_burst: 2000,
            leader_election: None,
            metrics: Metrics::default(),
            listeners: Listeners::default(),
            failures: Arc::default(),
            service_cidr_grace: service_allocation::servicecidr::plan::GRACE,
            ready: CancellationToken::new(),
            readiness: Readiness::default(),
            renewed: Arc::default(),
        }
    }
}

impl Settings {
    /// How many keys a controller reconciles at a time.
    #[must_use]
    pub(crate) fn concurrency(&self, controller: ControllerId) -> usize {
        match controller {
            ControllerId::Slices => self.concurrent_service_endpoint_syncs,
            ControllerId::Endpoints => self.concurrent_endpoint_syncs,
            ControllerId::Mirrors => self.mirroring_concurrent_service_endpoint_syncs,
            _ => 5,
        }
        .max(1)
    }

    /// How long a controller delays the reconcile for a pod change, in order to batch changes.
    #[must_use]
    pub(crate) fn batch(&self, controller: ControllerId) -> Duration {
        match controller {
            ControllerId::Slices => self.endpointslice_updates_batch_period,
            ControllerId::Endpoints => self.endpoint_updates_batch_period,
            ControllerId::Mirrors => self.mirroring_endpointslice_updates_batch_period,
            _ => Duration::ZERO,
        }
    }
}
