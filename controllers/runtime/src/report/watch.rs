//! Counts and logs the lists and failures of one watch.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use service_client::api::WatchError;
use service_client::objects::ObjectKind;
use service_client::watch::guard::Observer;

use super::cause::Cause;
use super::failures::Origin;
use super::log::{About, Failure, FailureLog};
use super::metrics::WatchMetrics;

/// The [`Observer`] that reports on the watch of one resource.
#[derive(Debug)]
#[non_exhaustive]
pub struct WatchReport {
    resource: &'static str,
    metrics: WatchMetrics,
    failures: Arc<FailureLog>,
    readers: Mutex<BTreeSet<&'static str>>,
}

impl WatchReport {
    /// Creates the observer for `resource`, which is a plural name such as `pods`.
    #[must_use]
    pub fn new(resource: &'static str, metrics: &WatchMetrics, failures: &Arc<FailureLog>) -> Self {
        metrics.add(resource);
        Self { resource, metrics: metrics.clone(), failures: Arc::clone(failures), readers: Mutex::default() }
    }

    /// Registers a component that depends on this watch. If the watch fails, the log lists the component as affected.
    pub fn add_reader(&self, name: &'static str) {
        self.readers.lock().insert(name);
    }

    /// Identifies this watch in the failure log.
    fn origin(&self) -> Origin {
        let readers: Vec<&str> = self.readers.lock().iter().copied().collect();
        Origin::Watch(self.resource, (!readers.is_empty()).then(|| readers.join(",").into()))
    }
}

impl Observer for WatchReport {
    fn answered(&self, _: ObjectKind) {
        self.failures.answered();
    }

    fn listed(&self, _: ObjectKind) {
        self.metrics.count_list(self.resource);
    }

    fn undecodable(&self, _: ObjectKind) {
        self.metrics.count_undecodable(self.resource);
    }

    fn works(&self, _: ObjectKind) {
        self.failures.record_success(&self.origin());
    }

    fn failed(&self, kind: ObjectKind, error: &WatchError, retry_in: Duration) {
        if error.is_not_served(kind) {
            // If the server does not serve the kind, the watch counts as working.
            return self.works(kind);
        }
        self.metrics.count_error(self.resource);
        // `WatchError::Back` means that the API server was restored from a backup. The restore is logged after the next list, once
        // for all kinds.
        if !matches!(error, WatchError::Back { .. }) {
            let failure = Failure { about: About::default(), cause: &Cause::of_watch(error), why: error };
            self.failures.record_failure(&self.origin(), &[failure], Some(retry_in));
        }
    }
}
