//! How long keys wait and how long their reconciles take, under the metric names of client-go's work queues.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use super::labels::QueueLabel;
use crate::controller::ControllerId;

type FloatGauge = Gauge<f64, std::sync::atomic::AtomicU64>;

/// client-go's buckets: from ten nanoseconds to ten seconds.
fn duration_histogram() -> Histogram {
    Histogram::new(exponential_buckets(1e-8, 10.0, 10))
}

/// The start times of a controller's running reconciles, by a serial number.
#[derive(Debug, Default)]
struct Running {
    next: u64,
    begun: BTreeMap<u64, Instant>,
}

/// The metrics of all queues.
#[derive(Clone, Debug)]
pub(super) struct QueueMetrics {
    waited: Family<QueueLabel, Histogram, fn() -> Histogram>,
    work_duration: Family<QueueLabel, Histogram, fn() -> Histogram>,
    retries: Family<QueueLabel, Counter>,
    rejections: Family<QueueLabel, Counter>,
    repairs: Family<QueueLabel, Counter>,
    running: Arc<Mutex<BTreeMap<ControllerId, Arc<Mutex<Running>>>>>,
}

/// A guard for a reconcile. The reconcile counts as running until the guard is dropped.
#[derive(Debug)]
#[must_use = "the reconcile counts as running until this is dropped"]
pub struct ReconcileGuard {
    running: Arc<Mutex<Running>>,
    number: u64,
    work_duration: Family<QueueLabel, Histogram, fn() -> Histogram>,
    label: QueueLabel,
}

impl Drop for ReconcileGuard {
    fn drop(&mut self) {
        if let Some(begun) = self.running.lock().begun.remove(&self.number) {
            self.work_duration.get_or_create(&self.label).observe(begun.elapsed().as_secs_f64());
        }
    }
}

impl QueueMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let new = Self {
            waited: Family::new_with_constructor(duration_histogram),
            work_duration: Family::new_with_constructor(duration_histogram),
            retries: Family::default(),
            rejections: Family::default(),
            repairs: Family::default(),
            running: Arc::default(),
        };
        registry.register(
            "workqueue_queue_duration_seconds",
            "Seconds that a due key waits in the queue",
            new.waited.clone(),
        );
        registry.register(
            "workqueue_work_duration_seconds",
            "Duration of a reconcile in seconds",
            new.work_duration.clone(),
        );
        for controller in ControllerId::UPSTREAM {
            new.add(controller);
        }
        registry.register("workqueue_retries", "Failed reconciles that were requeued", new.retries.clone());
        registry.register(
            "service_controller_rejected_reconciles",
            "Reconciles in which the API server rejected a request",
            new.rejections.clone(),
        );
        registry.register(
            "service_controller_repeated_repairs",
            "Reconciles that restored objects which another client keeps changing",
            new.repairs.clone(),
        );
        registry.register_collector(Box::new(new.clone()));
        new
    }

    /// Creates the series of a queue at zero, so that its first retry shows up as an increase in Prometheus.
    pub(super) fn add(&self, controller: ControllerId) {
        for family in [&self.retries, &self.rejections, &self.repairs] {
            drop(family.get_or_create(&QueueLabel::of(controller)));
        }
        for family in [&self.waited, &self.work_duration] {
            drop(family.get_or_create(&QueueLabel::of(controller)));
        }
        self.running.lock().entry(controller).or_default();
    }

    pub(super) fn count_repeated_repair(&self, controller: ControllerId) {
        self.repairs.get_or_create(&QueueLabel::of(controller)).inc();
    }

    pub(super) fn count_retry(&self, controller: ControllerId) {
        self.retries.get_or_create(&QueueLabel::of(controller)).inc();
    }

    pub(super) fn count_rejection(&self, controller: ControllerId) {
        self.rejections.get_or_create(&QueueLabel::of(controller)).inc();
    }

    pub(super) fn begin(&self, controller: ControllerId, waited: Option<Duration>) -> ReconcileGuard {
        let label = QueueLabel::of(controller);
        if let Some(waited) = waited {
            self.waited.get_or_create(&label).observe(waited.as_secs_f64());
        }
        let running = Arc::clone(self.running.lock().entry(controller).or_default());
        let number = {
            let mut state = running.lock();
            state.next += 1;
            let number = state.next;
            state.begun.insert(number, Instant::now());
            number
        };
        ReconcileGuard { running, number, work_duration: self.work_duration.clone(), label }
    }
}

impl Collector for QueueMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (unfinished, longest): (Family<QueueLabel, FloatGauge>, Family<QueueLabel, FloatGauge>) =
            Default::default();
        for (&controller, running) in self.running.lock().iter() {
            let times: Vec<f64> =
                running.lock().begun.values().map(|begun| begun.elapsed().as_secs_f64()).collect();
            let label = QueueLabel::of(controller);
            unfinished.get_or_create(&label).set(times.iter().fold(0.0, |sum, time| sum + time));
            longest.get_or_create(&label).set(times.into_iter().fold(0.0, f64::max));
        }
        let help = "Total age of running reconciles in seconds";
        unfinished.encode(encoder.encode_descriptor(
            "workqueue_unfinished_work_seconds",
            help,
            None,
            unfinished.metric_type(),
        )?)?;
        let help = "Age of the oldest running reconcile in seconds";
        longest.encode(encoder.encode_descriptor(
            "workqueue_longest_running_processor_seconds",
            help,
            None,
            longest.metric_type(),
        )?)
    }
}
