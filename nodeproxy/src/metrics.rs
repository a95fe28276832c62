//! The proxy's metrics. Metrics that kube-proxy also exports have the same names as in kube-proxy.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets, linear_buckets},
    },
    registry::{Metric, Registry},
};
use service_api::address::Family as IpFamily;

use crate::config::Backend;

type Seconds = Gauge<f64, AtomicU64>;

/// The label for the cause of a failure. Its values are a fixed list, to keep the number of series low.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Reason {
    /// The category of the error.
    pub reason: String,
}

/// The main series. For a metric with the label `ip_family`, this holds the series of the first family.
#[derive(Debug, Clone)]
pub struct Metrics {
    /// How long a sync took, in seconds.
    pub sync_duration: Histogram,
    /// The time from a change of a pod or Service until its rules are programmed, in seconds.
    pub programming: Histogram,
    /// When the rules were last in sync, in seconds since 1970.
    pub last_sync: Seconds,
    /// When a change was last queued, in seconds since 1970.
    pub last_queued: Seconds,
    /// The number of committed transactions.
    pub transactions: Counter,
    /// The number of steps in committed transactions.
    pub steps: Counter,
    /// Transactions that failed.
    pub failures: Family<Reason, Counter>,
    /// The number of Services whose rules the kernel rejects.
    pub refused: Gauge,
    /// The number of differences that full syncs have repaired.
    pub put_right: Counter,
    /// The number of endpoints that are omitted because their address is invalid.
    pub unusable_endpoints: Gauge,
    /// The number of health check node ports that cannot be bound.
    pub health_ports_failed: Gauge,
    /// The number of deleted conntrack entries.
    pub conntrack_deleted: Counter,
    /// The number of watches that are currently failing.
    pub watches_failing: Gauge,
}

impl Metrics {
    /// Creates all series and adds them to `registry`.
    pub fn new(registry: &mut Registry) -> Self {
        Series::new(registry, &[IpFamily::V4], Backend::Nftables).metrics
    }

    /// Counts a failure.
    pub fn failed(&self, reason: &'static str) {
        self.failures.get_or_create(&Reason { reason: reason.to_owned() }).inc();
    }
}

/// A registry that the metrics server and the proxy share.
pub type Shared = Arc<parking_lot::Mutex<Registry>>;

type Label = (&'static str, &'static str);
type ByFamily<M> = Family<[Label; 1], M>;

const fn label(family: IpFamily) -> Label {
    ("ip_family", if matches!(family, IpFamily::V4) { "IPv4" } else { "IPv6" })
}

fn add<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

fn sync_duration_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 2.0, 15))
}

/// kube-proxy's buckets for programming latency, merged with the finer buckets for the duration of a sync.
fn programming_latency_histogram() -> Histogram {
    let mut buckets: Vec<f64> = exponential_buckets(0.001, 2.0, 15).collect();
    for (start, width, count) in [(0.25, 0.25, 2), (1.0, 1.0, 59), (60.0, 5.0, 12), (120.0, 30.0, 7)] {
        buckets.extend(linear_buckets(start, width, count));
    }
    buckets.sort_by(f64::total_cmp);
    Histogram::new(buckets)
}

/// Changes of one kind of object.
#[derive(Debug, Clone)]
pub(crate) struct Changes {
    total: Counter,
    pending: Gauge,
}

impl Changes {
    fn new(registry: &mut Registry, kind: &str) -> Self {
        let name = format!("sync_proxy_rules_{kind}_changes");
        Self {
            total: add(registry, &name, "Changes received"),
            pending: add(registry, &format!("{name}_pending"), "Changes not yet synced"),
        }
    }

    pub(crate) fn add(&self, count: usize) {
        self.total.inc_by(count as u64);
        self.pending.inc_by(i64::try_from(count).unwrap_or(0));
    }
}

/// All series. One sync covers every family, and is recorded in the series of each family.
#[derive(Debug, Clone)]
pub(crate) struct Series {
    pub(crate) metrics: Metrics,
    pub(crate) services: Changes,
    pub(crate) endpoints: Changes,
    pub(crate) waiting: Gauge,
    families: Vec<[Label; 1]>,
    syncs: ByFamily<Histogram>,
    full_syncs: ByFamily<Histogram>,
    partial_syncs: ByFamily<Histogram>,
    programming: ByFamily<Histogram>,
    conntrack_scans: ByFamily<Histogram>,
    conntrack_deleted: ByFamily<Counter>,
    last_sync: ByFamily<Seconds>,
    last_queued: ByFamily<Seconds>,
    unserved: Family<[Label; 2], Gauge>,
}

impl Series {
    pub(crate) fn new(registry: &mut Registry, families: &[IpFamily], backend: Backend) -> Self {
        let registry = registry.sub_registry_with_prefix("kubeproxy");
        let families: Vec<_> = families.iter().map(|family| [label(*family)]).collect();
        let mut histogram = |name: &str, help: &str, new: fn() -> Histogram| {
            let metric = ByFamily::new_with_constructor(new);
            for family in &families {
                drop(metric.get_or_create(family));
            }
            registry.register(format!("{name}_duration_seconds"), help, metric.clone());
            metric
        };
        let syncs = histogram("sync_proxy_rules", "Duration of a sync", sync_duration_histogram);
        let full_syncs =
            histogram("sync_full_proxy_rules", "Duration of a sync of all Services", sync_duration_histogram);
        let partial_syncs =
            histogram("sync_partial_proxy_rules", "Duration of an incremental sync", sync_duration_histogram);
        let programming = histogram(
            "network_programming",
            "Time from a pod or Service change to its rules",
            programming_latency_histogram,
        );
        let conntrack_scans =
            histogram("conntrack_reconciler_sync", "Duration of a conntrack scan", sync_duration_histogram);
        let conntrack_deleted: ByFamily<Counter> =
            add(registry, "conntrack_reconciler_deleted_entries", "Stale conntrack entries deleted");
        let last_sync: ByFamily<Seconds> =
            add(registry, "sync_proxy_rules_last_timestamp_seconds", "When the rules were last in sync");
        let last_queued: ByFamily<Seconds> =
            add(registry, "sync_proxy_rules_last_queued_timestamp_seconds", "When a change was last queued");
        let unserved: Family<[Label; 2], Gauge> = add(
            registry,
            "sync_proxy_rules_no_local_endpoints_total",
            "Service ports with a Local traffic policy and no local endpoints",
        );
        for [family] in &families {
            for policy in ["internal", "external"] {
                drop(unserved.get_or_create(&[*family, ("traffic_policy", policy)]));
            }
        }
        let failures = match backend {
            Backend::Nftables => "sync_proxy_rules_nftables_sync_failures",
            Backend::Iptables => "sync_proxy_rules_iptables_restore_failures",
        };
        let first = families.first().copied().unwrap_or([label(IpFamily::V4)]);
        let metrics = Metrics {
            sync_duration: syncs.get_or_create_owned(&first),
            programming: programming.get_or_create_owned(&first),
            last_sync: last_sync.get_or_create_owned(&first),
            last_queued: last_queued.get_or_create_owned(&first),
            conntrack_deleted: conntrack_deleted.get_or_create_owned(&first),
            transactions: add(registry, "nftables_transactions", "Transactions committed"),
            steps: add(registry, "nftables_steps", "Operations in committed transactions"),
            failures: add(registry, failures, "Failed transactions"),
            refused: add(registry, "refused_services", "Services whose rules the kernel rejects"),
            put_right: add(registry, "put_right", "Differences repaired by full syncs"),
            unusable_endpoints: add(registry, "unusable_endpoints", "Endpoints with an invalid address"),
            health_ports_failed: add(registry, "health_ports_failed", "Health check node ports not bound"),
            watches_failing: add(registry, "watches_failing", "Watches that are failing"),
        };
        Self {
            services: Changes::new(registry, "service"),
            endpoints: Changes::new(registry, "endpoint"),
            waiting: add(registry, "waiting_for_other_proxy", "Whether another proxy serves the node"),
            metrics,
            families,
            syncs,
            full_syncs,
            partial_syncs,
            programming,
            conntrack_scans,
            conntrack_deleted,
            last_sync,
            last_queued,
            unserved,
        }
    }

    fn set_to_now(&self, gauge: &ByFamily<Seconds>) {
        let now = jiff::Timestamp::now().as_duration().as_secs_f64();
        for family in &self.families {
            gauge.get_or_create(family).set(now);
        }
    }

    pub(crate) fn record_queued(&self) {
        self.set_to_now(&self.last_queued);
    }

    pub(crate) fn up_to_date(&self) {
        self.set_to_now(&self.last_sync);
        self.services.pending.set(0);
        self.endpoints.pending.set(0);
    }

    pub(crate) fn record_sync(&self, duration: Duration, full: bool) {
        for histogram in [&self.syncs, if full { &self.full_syncs } else { &self.partial_syncs }] {
            for family in &self.families {
                histogram.get_or_create(family).observe(duration.as_secs_f64());
            }
        }
        self.up_to_date();
    }

    pub(crate) fn programmed(&self, family: IpFamily, seconds: f64) {
        self.programming.get_or_create(&[label(family)]).observe(seconds);
    }

    pub(crate) fn conntrack_cleaned(&self, family: IpFamily, deleted: u64, duration: Duration) {
        self.conntrack_deleted.get_or_create(&[label(family)]).inc_by(deleted);
        self.conntrack_scans.get_or_create(&[label(family)]).observe(duration.as_secs_f64());
    }

    /// Adds `change` to the number of Service ports that have a `Local` traffic policy but no local endpoints. Each item of `ports` is the
    /// IP family and the policy name of one such port.
    pub(crate) fn count_unserved_ports(&self, ports: &[(IpFamily, &'static str)], change: i64) {
        for &(family, policy) in ports {
            self.unserved.get_or_create(&[label(family), ("traffic_policy", policy)]).inc_by(change);
        }
    }
}
