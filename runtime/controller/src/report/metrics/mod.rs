//! The controllers' metrics. A metric that also exists upstream has upstream's name.
//!
//! Counters are updated as things happen. Sizes are read from the caches at each scrape.

mod controller;
mod labels;
mod latency;
mod queue;
mod sizes;
mod watches;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use controller::ControllerMetrics;
pub use labels::HintingLabels;
use latency::Latency;
use prometheus_client::collector::Collector;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use queue::QueueMetrics;
pub use queue::ReconcileGuard;
use service_client::api::Verb;
use service_client::leadership::Leadership;
use service_client::metrics::RequestMetrics;
use sizes::{ReadQueue, Source};
pub use watches::WatchMetrics;

use crate::controller::ControllerId;

/// The result of a reconcile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SyncResult {
    /// It succeeded.
    Success,
    /// A request failed, and the reconcile is retried.
    Error,
    /// It was postponed, for example because a cache was stale.
    Stale,
}

impl SyncResult {
    const fn name(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Error => "error",
            Self::Stale => "stale",
        }
    }
}

/// Counts the endpoint changes in a plan, which is the set of writes that a reconcile has decided to send.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Planned {
    /// Endpoints that are added to a slice.
    pub added: usize,
    /// Endpoints that are updated in place.
    pub updated: usize,
    /// How many of the updated endpoints become ready.
    pub readied: usize,
    /// How many of the updated endpoints stop being ready.
    pub unready: usize,
    /// Endpoints that are removed from a slice.
    pub removed: usize,
    /// Addresses that are skipped because they are invalid or exceed the limit.
    pub skipped: usize,
    /// The source of the endpoints' topology hints.
    pub hinting: HintingLabels,
}

impl Planned {
    /// How many endpoints change.
    #[must_use]
    pub const fn changes(&self) -> usize {
        self.added + self.updated + self.removed
    }
}

/// The metrics of all controllers of a process. Clones share them.
#[derive(Clone, Debug)]
pub struct Metrics(Arc<Families>);

#[derive(Debug)]
struct Families {
    controllers: BTreeMap<ControllerId, ControllerMetrics>,
    queues: QueueMetrics,
    requests: RequestMetrics,
    watches: WatchMetrics,
    writes_per_change: Histogram,
    latency: Latency,
    source: Source,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::register(&mut Registry::default())
    }
}

impl Metrics {
    /// Registers all metrics.
    #[must_use]
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Families {
            controllers: ControllerId::all().map(|id| (id, ControllerMetrics::of(registry, id))).collect(),
            queues: QueueMetrics::register(registry),
            requests: RequestMetrics::register(registry),
            watches: WatchMetrics::register(registry),
            writes_per_change: Histogram::new(prometheus_client::metrics::histogram::exponential_buckets(
                0.015_625, 2.0, 10,
            )),
            latency: Latency::register(registry),
            source: Source::default(),
        };
        registry.register(
            "service_controller_slice_writes_per_endpoint_change",
            "EndpointSlice writes per changed endpoint in a sync",
            metrics.writes_per_change.clone(),
        );
        registry.register_collector(Box::new(metrics.source.clone()));
        Self(Arc::new(metrics))
    }

    /// Sets the collector that reads the caches at each scrape.
    pub fn attach(&self, source: Box<dyn Collector>) {
        self.0.source.attach(source);
    }

    /// Exports whether this process holds a Lease.
    pub fn elect(&self, lease: &str, leadership: Leadership) {
        self.0.source.attach_lease(lease, leadership);
    }

    /// The metrics of requests to the API server.
    #[must_use]
    pub fn requests(&self) -> &RequestMetrics {
        &self.0.requests
    }

    /// The metrics of watches.
    #[must_use]
    pub fn watches(&self) -> &WatchMetrics {
        &self.0.watches
    }

    fn of(&self, controller: ControllerId) -> &ControllerMetrics {
        &self.0.controllers[&controller]
    }

    /// Exports the depth of a work queue and the number of keys added to it. The export stops when `read` returns `None`.
    pub fn attach_queue(&self, controller: ControllerId, read: ReadQueue) {
        self.of(controller).export_zeros();
        self.0.queues.add(controller);
        self.0.source.attach_queue(controller, read);
    }

    /// Records the start of a reconcile whose key spent `waited` in the queue. The reconcile counts as running until the returned guard is
    /// dropped.
    pub fn reconcile_began(&self, controller: ControllerId, waited: Option<Duration>) -> ReconcileGuard {
        self.0.queues.begin(controller, waited)
    }

    /// Counts a reconcile in which a request failed. `is_rejected` is whether the API server rejected that request.
    pub fn reconcile_failed(&self, controller: ControllerId, is_rejected: bool) {
        self.0.queues.count_retry(controller);
        if is_rejected {
            self.0.queues.count_rejection(controller);
        }
    }

    /// Records the result and the duration of a reconcile.
    pub fn reconcile_ended(&self, controller: ControllerId, result: SyncResult, seconds: f64) {
        self.of(controller).record_sync(result, seconds);
    }

    /// Records the endpoint changes of a plan, and the number of writes that it took.
    pub fn planned(&self, controller: ControllerId, planned: &Planned, writes: usize) {
        self.of(controller).record_plan(planned, writes);
    }

    /// Records how many slice writes were needed for this number of endpoint changes.
    #[allow(clippy::cast_precision_loss)] // endpoint counts are far below 2^52
    pub fn wrote_for(&self, changes: usize, writes: usize) {
        if changes > 0 {
            self.0.writes_per_change.observe(writes as f64 / changes as f64);
        }
    }

    /// Records how long endpoint changes took to be stored. `since_event` counts from the first watch event. `since_change` counts from the
    /// pod's own timestamp of the change, if a pod changed.
    pub fn in_slices(&self, since_event: Duration, since_change: Option<Duration>) {
        self.0.latency.observe(since_event, since_change);
    }

    /// Counts a successful write.
    pub fn write_stored(&self, controller: ControllerId, verb: Verb) {
        self.of(controller).count_write(verb);
    }

    /// Counts a reconcile that had to repair objects again, because another client keeps changing them.
    pub fn repaired_again(&self, controller: ControllerId) {
        self.0.queues.count_repeated_repair(controller);
    }
}
