//! The proxy's metrics. Metrics that kube-proxy also exports have the same names as in kube-proxy.

use std::{sync::atomic::AtomicU64, time::Duration};

use prometheus_client::{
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
pub(crate) struct Metrics {
    /// The number of committed transactions.
    pub(crate) transactions: Counter,
    /// The number of steps in committed transactions.
    pub(crate) steps: Counter,
    /// Transactions that failed.
    failures: Family<[Label; 1], Counter>,
    /// The number of Services whose rules the kernel rejects.
    pub(crate) rejected: Gauge,
    /// The number of differences that full syncs have repaired.
    pub(crate) repairs: Counter,
    /// The number of endpoints that are omitted because their address is invalid.
    pub(crate) unusable_endpoints: Gauge,
    /// The number of health check node ports that cannot be bound.
    pub(crate) health_ports_failed: Gauge,
    /// The number of watches that are currently failing.
    pub(crate) watches_failing: Gauge,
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

impl Metrics {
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
        // A metric without a series is not exported, so these begin with one.
        if let Some(first) = families.first() {
            drop(conntrack_deleted.get_or_create(first));
            drop(last_sync.get_or_create(first));
            drop(last_queued.get_or_create(first));
        }
        for [family] in &families {
            for policy in ["internal", "external"] {
                drop(unserved.get_or_create(&[*family, ("traffic_policy", policy)]));
            }
        }
        let failures = match backend {
            Backend::Nftables => "sync_proxy_rules_nftables_sync_failures",
            Backend::Iptables => "sync_proxy_rules_iptables_restore_failures",
        };
        Self {
            transactions: add(registry, "nftables_transactions", "Transactions committed"),
            steps: add(registry, "nftables_steps", "Operations in committed transactions"),
            failures: add(registry, failures, "Failed transactions"),
            rejected: add(registry, "refused_services", "Services whose rules the kernel rejects"),
            repairs: add(registry, "put_right", "Differences repaired by full syncs"),
            unusable_endpoints: add(registry, "unusable_endpoints", "Endpoints with an invalid address"),
            health_ports_failed: add(registry, "health_ports_failed", "Health check node ports not bound"),
            watches_failing: add(registry, "watches_failing", "Watches that are failing"),
            services: Changes::new(registry, "service"),
            endpoints: Changes::new(registry, "endpoint"),
            waiting: add(registry, "waiting_for_other_proxy", "Whether another proxy serves the node"),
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

    /// Counts a failed transaction. The reasons are a fixed list, to keep the number of series low.
    pub(crate) fn record_failure(&self, reason: &'static str) {
        self.failures.get_or_create(&[("reason", reason)]).inc();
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
