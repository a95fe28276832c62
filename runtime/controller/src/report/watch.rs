//! Counts and logs the lists and failures of one watch.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use service_client::api::WatchError;
use service_client::cause::Cause;
use service_client::objects::ObjectKind;
use service_client::watch::guard::Observer;

use super::failures::Subject;
use super::log::{Failure, FailureLog, RequestDetails};
use super::metrics::WatchMetrics;

/// The [`Observer`] that reports on the watch of one resource.
#[derive(Debug)]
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
    fn subject(&self) -> Subject {
        let readers: Vec<&str> = self.readers.lock().iter().copied().collect();
        Subject::Watch(self.resource, (!readers.is_empty()).then(|| readers.join(",").into()))
    }
}

impl Observer for WatchReport {
    fn on_response(&self, _: ObjectKind) {
        self.failures.record_response();
    }

    fn on_list(&self, _: ObjectKind) {
        self.metrics.count_list(self.resource);
    }

    fn on_undecodable(&self, _: ObjectKind) {
        self.metrics.count_undecodable(self.resource);
    }

    fn on_healthy(&self, _: ObjectKind) {
        self.failures.record_success(&self.subject());
    }

    fn on_failure(&self, kind: ObjectKind, error: &WatchError, retry_in: Duration) {
        if error.is_not_served(kind) {
            // If the server does not serve the kind, the watch counts as working.
            return self.on_healthy(kind);
        }
        self.metrics.count_error(self.resource);
        // `WatchError::Restored` means that the API server was restored from a backup. The restore is logged after the next list, once
        // for all kinds.
        if !matches!(error, WatchError::Restored { .. }) {
            let failure =
                Failure { details: RequestDetails::default(), cause: &Cause::of_watch(error), why: error };
            self.failures.record_failure(&self.subject(), &[failure], Some(retry_in));
        }
    }
}
