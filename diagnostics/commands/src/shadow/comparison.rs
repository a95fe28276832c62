//! Detects when shadow mode has finished comparing the controllers' plans with the cluster.
//!
//! A difference is a write that a controller would send. The comparison is complete when every controller has reconciled every key, and
//! every difference has either disappeared or outlasted the grace period.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kube::Client;
use parking_lot::Mutex;
use service_client::watch::cache::ObjectName;
use service_controller::controller::ControllerId;
use service_controller::reconcile::{Outcome, WorkQueue};
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep};

use super::Differences;

const POLL: Duration = Duration::from_millis(200);
/// How long to wait for the audits of IP addresses and node ports. An audit plans a repair only after a problem has lasted two seconds.
const AUDIT_DELAY: Duration = Duration::from_secs(3);

/// Tracks which keys have been planned.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    controllers: Mutex<BTreeMap<ControllerId, Started>>,
    /// The keys whose latest reconcile failed, with the time of the first failure and its error.
    failures: Mutex<BTreeMap<String, (Instant, String)>>,
    /// Every reconcile holds a read lock, so taking the write lock waits for the running reconciles.
    pub(super) running: RwLock<()>,
}

#[derive(Debug)]
struct Started {
    queue: Arc<WorkQueue>,
    first_keys: Vec<ObjectName>,
}

impl Coverage {
    pub(super) fn started(&self, controller: ControllerId, queue: &Arc<WorkQueue>) {
        let started = Started { queue: Arc::clone(queue), first_keys: queue.waiting(Instant::now()) };
        self.controllers.lock().insert(controller, started);
    }

    pub(super) fn reconciled(&self, key: &str, outcome: &Outcome) {
        let mut failures = self.failures.lock();
        if let Err(error) = outcome {
            failures.entry(key.to_owned()).or_insert_with(|| (Instant::now(), error.to_string()));
        } else {
            failures.remove(key);
        }
    }

    /// Waits until every reconcile that has been requested so far has succeeded. Later events cannot prolong the wait.
    async fn wait_for_requested_reconciles(&self, progress: &impl Fn(usize)) {
        let now = Instant::now();
        let waiting =
            || self.controllers.lock().values().map(|started| started.queue.waiting(now).len()).sum();
        wait_until_zero(waiting, progress).await;
        drop(self.running.write().await);
        wait_until_zero(|| self.failures.lock().len(), progress).await;
    }
}

async fn wait_until_zero(count_remaining: impl Fn() -> usize, progress: &impl Fn(usize)) {
    while let remaining @ 1.. = count_remaining() {
        progress(remaining);
        sleep(POLL).await;
    }
}

impl Differences {
    /// Waits until these controllers have planned all of their keys. `progress` gets the number of plans that are left.
    pub async fn all_planned(&self, controllers: &[ControllerId], progress: impl Fn(usize)) {
        let has_started = |controller| self.coverage.controllers.lock().contains_key(controller);
        while !controllers.iter().all(has_started) {
            sleep(POLL).await;
        }
        self.coverage.wait_for_requested_reconciles(&progress).await;
        if ControllerId::LEDGER.iter().any(|controller| controllers.contains(controller)) {
            // The first reconcile of these controllers has only enqueued their keys.
            self.coverage.wait_for_requested_reconciles(&progress).await;
            sleep(AUDIT_DELAY).await;
            self.coverage.wait_for_requested_reconciles(&progress).await;
        }
    }

    /// Waits until each current difference has ended or outlasted the grace period. `progress` gets the number of differences that are
    /// still undecided.
    pub async fn all_decided(&self, client: &Client, progress: impl Fn(usize)) {
        let now = Instant::now();
        while let remaining @ 1.. = self.undecided(self.grace, now) {
            progress(remaining);
            // Nothing is reported yet, so only the writes that changed need to be compared with the cluster. With a grace period of
            // `Duration::MAX`, `verify` skips the other writes.
            self.verify(client, Duration::MAX).await;
            sleep(POLL).await;
        }
        self.verify(client, self.grace).await;
    }

    /// Waits until the reconciles of some key have been failing for `limit`, and returns a message that describes the failure.
    pub async fn lasting_failure(&self, limit: Duration) -> String {
        loop {
            sleep(POLL).await;
            let failures = self.coverage.failures.lock();
            if let Some((key, (_, error))) = failures.iter().find(|(_, (since, _))| since.elapsed() >= limit)
            {
                return format!("cannot plan {} of the objects, such as {key}: {error}", failures.len());
            }
        }
    }

    /// The number of Services that were planned at the start, or `None` if no controller that plans every Service is running.
    pub fn services(&self, namespace: Option<&str>) -> Option<usize> {
        let controllers = self.coverage.controllers.lock();
        let started =
            controllers.get(&ControllerId::Slices).or_else(|| controllers.get(&ControllerId::Endpoints))?;
        Some(
            started
                .first_keys
                .iter()
                .filter(|key| namespace.is_none_or(|name| *key.namespace == *name))
                .count(),
        )
    }
}
