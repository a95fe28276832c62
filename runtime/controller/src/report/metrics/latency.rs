//! Measures how long it takes until a change of a pod is stored in a slice.

use std::time::Duration;

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// Two measurements of the time until a pod change is stored in a slice. `since_event` starts when the watch event arrives, and is exact.
/// `since_change` starts at the pod's own timestamp of the change, which has a resolution of one second.
#[derive(Clone, Debug)]
pub(super) struct Latency {
    since_event: Histogram,
    since_change: Histogram,
}

/// A histogram with buckets from a millisecond to half a minute.
fn duration_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 2.0, 16))
}

impl Latency {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let new = Self { since_event: duration_histogram(), since_change: duration_histogram() };
        registry.register(
            "service_controller_event_to_slice_seconds",
            "Time from the first watch event of a change to its last completed write",
            new.since_event.clone(),
        );
        registry.register(
            "service_controller_pod_change_to_slice_seconds",
            "Time from a pod's Ready transition (in whole seconds) to the last completed write",
            new.since_change.clone(),
        );
        new
    }

    pub(super) fn observe(&self, since_event: Duration, since_change: Option<Duration>) {
        self.since_event.observe(since_event.as_secs_f64());
        if let Some(since_change) = since_change {
            self.since_change.observe(since_change.as_secs_f64());
        }
    }
}
