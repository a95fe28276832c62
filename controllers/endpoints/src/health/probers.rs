//! Runs the probers. A prober is a task that probes one endpoint. When the endpoint's state changes, the prober enqueues the Service.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use service_client::text::Text;
use service_client::watch::cache::ObjectName;
use service_controller::reconcile::pacing::Urgency;
use service_controller::reconcile::{WorkItem, WorkQueue};
use service_controller::report::trigger::Event;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::health::annotation::HealthCheck;
use crate::health::metrics::HealthMetrics;
use crate::health::permits::{NamespacePermits, Permits};
use crate::health::plan::{Probe, ProbeKey};
use crate::health::probe::probe;
use crate::health::results::{Health, ProbeResult};

/// All running probers.
pub(crate) struct Probers {
    queue: Arc<WorkQueue>,
    metrics: HealthMetrics,
    permits: Permits,
    services: BTreeMap<ObjectName, ServiceProbers>,
    namespaces: HashMap<Text, NamespaceUsage>,
}

#[derive(Default)]
struct ServiceProbers {
    running: BTreeMap<ProbeKey, Prober>,
    load: usize,
}

struct NamespaceUsage {
    /// The total load of the namespace's Services. The load is the number of probes in 10 s, and each namespace has a limit on it.
    load: usize,
    permits: Arc<NamespacePermits>,
}

/// A handle to a running task. Dropping it stops the task.
struct Prober {
    check: Arc<HealthCheck>,
    health: Arc<Mutex<Health>>,
    _stop: DropGuard,
}

impl Probers {
    pub(crate) fn new(queue: Arc<WorkQueue>, metrics: HealthMetrics) -> Self {
        let permits = Permits::within_file_limit();
        Self { queue, metrics, permits, services: BTreeMap::new(), namespaces: HashMap::new() }
    }

    /// The current state of the endpoints of a Service.
    pub(crate) fn health_of(&self, service: &ObjectName) -> BTreeMap<ProbeKey, Health> {
        let running = self.services.get(service).into_iter().flat_map(|probers| &probers.running);
        running.map(|(key, prober)| (key.clone(), *prober.health.lock())).collect()
    }

    /// The total load of the other Services in the same namespace.
    pub(crate) fn load_of_others(&self, service: &ObjectName) -> usize {
        let total = self.namespaces.get(&service.namespace).map_or(0, |usage| usage.load);
        total - self.services.get(service).map_or(0, |probers| probers.load)
    }

    /// Starts and stops the probers of a Service, so that exactly the `desired` probers run.
    pub(crate) fn update(&mut self, service: &ObjectName, desired: &BTreeMap<ProbeKey, Probe>, load: usize) {
        let mut old = self.services.remove(service).unwrap_or_default();
        let mut usage = self.namespaces.remove(&service.namespace).unwrap_or_else(|| NamespaceUsage {
            load: 0,
            permits: Arc::new(self.permits.for_namespace(service.namespace.clone())),
        });
        let mut running = BTreeMap::new();
        for (key, probe) in desired {
            let prober = match old.running.remove(key) {
                Some(prober) if prober.check == probe.check => prober,
                _ => self.start(service, key, probe, &usage.permits),
            };
            running.insert(key.clone(), prober);
        }
        if !running.is_empty() {
            self.services.insert(service.clone(), ServiceProbers { running, load });
        }
        usage.load = usage.load - old.load + load;
        if usage.load > 0 {
            self.namespaces.insert(service.namespace.clone(), usage);
        }
    }

    fn start(
        &self,
        service: &ObjectName,
        key: &ProbeKey,
        probe: &Probe,
        permits: &Arc<NamespacePermits>,
    ) -> Prober {
        let health = Arc::new(Mutex::new(probe.health));
        let task = Task {
            service: service.clone(),
            target: SocketAddr::new(key.address, probe.check.port),
            check: Arc::clone(&probe.check),
            health: Arc::clone(&health),
            permits: Arc::clone(permits),
            queue: Arc::clone(&self.queue),
            metrics: self.metrics.clone(),
        };
        let stop = CancellationToken::new();
        tokio::spawn(stop.clone().run_until_cancelled_owned(task.run()));
        Prober { check: Arc::clone(&probe.check), health, _stop: stop.drop_guard() }
    }
}

struct Task {
    service: ObjectName,
    target: SocketAddr,
    check: Arc<HealthCheck>,
    health: Arc<Mutex<Health>>,
    permits: Arc<NamespacePermits>,
    queue: Arc<WorkQueue>,
    metrics: HealthMetrics,
}

impl Task {
    async fn run(self) {
        let period = self.check.period;
        sleep(self.check.initial_delay).await;
        let mut due = first_probe_time(&self.service, period);
        loop {
            sleep_until(due).await;
            // The future is boxed, because every task would otherwise reserve memory for a TLS connection even while it is idle.
            let result = Box::pin(self.probe_once()).await;
            self.record(result);
            // If a probe takes longer than its period, the next probe starts immediately.
            due += period;
            while due + period <= Instant::now() {
                due += period;
            }
        }
    }

    async fn probe_once(&self) -> ProbeResult {
        let _permits = self.permits.acquire(self.check.period).await;
        probe(self.target, &self.check).await
    }

    fn record(&self, result: ProbeResult) {
        self.metrics.count(result);
        if self.health.lock().record(result, &self.check) {
            // A failed probe is urgent if `failureThreshold` is above 1. Other results are debounced, because the Service's other endpoints
            // are probed at the same time, and their results could still change which conditions are written.
            let is_urgent = matches!(result, ProbeResult::Failed(_)) && self.check.failure_threshold > 1;
            let urgency = if is_urgent { Urgency::Removal } else { Urgency::Debounced };
            let mut item = WorkItem::new(self.service.clone(), urgency, Event::Time);
            item.detail = Some("a probe's result changed".into());
            self.queue.enqueue(item);
        }
    }
}

/// Returns the time of a task's first probe. The endpoints of one Service are probed together, and different Services are spread over the
/// period.
fn first_probe_time(service: &ObjectName, period: Duration) -> Instant {
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    let offset = u128::from(BuildHasherDefault::<DefaultHasher>::default().hash_one(service));
    let elapsed = (EPOCH.elapsed().as_nanos() + offset) % period.as_nanos();
    Instant::now() + period.saturating_sub(Duration::from_nanos_u128(elapsed))
}
