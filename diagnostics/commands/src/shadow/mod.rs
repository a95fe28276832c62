//! Shadow mode: the controllers' reads reach the API server, and their writes are only recorded.
//!
//! The recorded writes of a reconcile are called the plan of the reconciled key. A plan is kept until the next reconcile replaces it.
//!
//! Each planned write is a difference between our controllers and the cluster. The cluster's own controllers may simply not have written
//! yet, so a difference is reported only if the write is still planned after a grace period. For an update, the same field must also
//! have differed during the whole grace period.

mod comparison;
mod describe;
mod explain;
mod history;
mod record;
#[cfg(test)]
mod tests;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use kube::Client;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

pub use explain::explain;
use history::{Plan, WriteId};
pub use write::Withheld;

/// Shadow mode's history does not need these resources, and the role `view` does not include them.
pub const OPTIONAL_IN_SHADOW: &[&str] = &["nodes", "servicecidrs", "ipaddresses"];

const CONCURRENT_READS: usize = 8;

/// The writes that the controllers would send.
#[derive(Debug, Default)]
pub struct Differences {
    /// The plans that have writes, by key.
    plans: Mutex<BTreeMap<String, Plan>>,
    coverage: comparison::Coverage,
    grace: Duration,
    /// How many differences have outlasted the grace period and still exist.
    current: Gauge,
    /// How many differences have ever outlasted the grace period.
    total: Counter,
}

impl Differences {
    /// Registers the metrics. A key with a new difference is planned again after `grace`.
    pub fn new(registry: &mut Registry, grace: Duration) -> Arc<Self> {
        let differences = Self { grace, ..Self::default() };
        let help = "Current number of differences between plan and cluster that outlasted the grace period";
        registry.register("service_controller_shadow_differences", help, differences.current.clone());
        let help = "Total number of differences between plan and cluster that outlasted the grace period";
        registry.register("service_controller_shadow_differences_seen", help, differences.total.clone());
        Arc::new(differences)
    }

    /// Replaces the plan of a key. Returns the time until the key has to be planned again.
    fn replace(&self, key: &str, writes: Vec<Withheld>, now: Instant) -> Option<Duration> {
        let mut plans = self.plans.lock();
        if writes.is_empty() {
            plans.remove(key);
            return None;
        }
        let plan = plans.entry(key.to_owned()).or_default();
        plan.replace(writes, now);
        plan.time_until_replan(self.grace)
    }

    /// Compares planned updates with the live objects. An update is compared if it has changed or is about to be reported.
    pub async fn verify(&self, client: &Client, grace: Duration) {
        stream::iter(self.take_unverified(grace))
            .for_each_concurrent(CONCURRENT_READS, |(key, id, write)| async move {
                let Some(live) = write.live(client).await else { return };
                if let Some(plan) = self.plans.lock().get_mut(&key) {
                    plan.compare(&id, write, &live);
                }
            })
            .await;
        self.verify_namespaces(client, grace).await;
    }

    fn take_unverified(&self, grace: Duration) -> Vec<(String, WriteId, Withheld)> {
        let mut writes = Vec::new();
        for (key, plan) in &mut *self.plans.lock() {
            for (id, tracked) in plan.0.iter_mut().filter(|(_, tracked)| tracked.needs_comparison(grace)) {
                tracked.replanned = false;
                writes.push((key.clone(), id.clone(), tracked.write.clone()));
            }
        }
        writes
    }

    /// Marks the planned creates whose namespace is terminating, so that they are not reported. The API server rejects such creates, so no
    /// controller could resolve those differences.
    async fn verify_namespaces(&self, client: &Client, grace: Duration) {
        let mut namespaces = BTreeSet::new();
        self.for_each(|tracked| {
            if tracked.needs_namespace_check(grace) {
                namespaces.extend(tracked.write.namespace().map(str::to_owned));
            }
        });
        let reads = stream::iter(namespaces).map(|namespace| async move {
            let live = write::get(client, &format!("/api/v1/namespaces/{namespace}")).await;
            (namespace, live.is_some_and(|live| live["metadata"]["deletionTimestamp"].is_string()))
        });
        let terminating: BTreeMap<String, bool> = reads.buffer_unordered(CONCURRENT_READS).collect().await;
        self.for_each(|tracked| {
            if tracked.needs_namespace_check(grace)
                && let Some(found) =
                    tracked.write.namespace().and_then(|namespace| terminating.get(namespace))
            {
                tracked.namespace_is_terminating = Some(*found);
            }
        });
    }

    fn for_each(&self, visit: impl FnMut(&mut history::Difference)) {
        self.plans.lock().values_mut().flat_map(|plan| plan.0.values_mut()).for_each(visit);
    }

    /// The number of differences that had appeared by `time`, and that no plan has confirmed or ended yet.
    fn undecided(&self, grace: Duration, time: Instant) -> usize {
        let mut count = 0;
        self.for_each(|tracked| {
            count += usize::from(tracked.first_planned <= time && !tracked.outlasted(grace));
        });
        count
    }

    /// Returns the differences that have lasted for `grace`, in the order of their keys. Each difference is returned only once.
    pub fn lasting(&self, grace: Duration) -> Vec<Withheld> {
        let mut lasting = Vec::new();
        let mut count = 0;
        self.for_each(|tracked| {
            if tracked.outlasted(grace) && tracked.namespace_is_terminating != Some(true) {
                count += 1;
                if !std::mem::replace(&mut tracked.reported, true) {
                    self.total.inc();
                    lasting.push(tracked.write.clone());
                }
            }
        });
        self.current.set(count);
        lasting
    }
}
