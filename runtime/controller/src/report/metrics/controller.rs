//! Metrics for the reconciles and writes of each controller. The EndpointSlice and mirroring controllers use upstream's metric names and
//! buckets.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use service_client::api::Verb;

use super::labels::{HintingLabels, OperationLabel, ResultLabel, StaticValue};
use super::{Planned, SyncResult};
use crate::controller::ControllerId;

/// A histogram of endpoints per reconcile (a "sync" in metric names), with the buckets 2, 4, 8 and so on.
fn count_histogram() -> Histogram {
    Histogram::new(exponential_buckets(2.0, 2.0, 15))
}

fn duration_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 2.0, 15))
}

/// The default buckets of Prometheus' Go client.
fn default_histogram() -> Histogram {
    Histogram::new([0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0])
}

/// The metrics of one controller.
#[derive(Clone, Debug)]
pub(super) struct ControllerMetrics {
    changes: Family<OperationLabel, Counter>,
    syncs: Family<ResultLabel, Counter>,
    duration: Histogram,
    endpoint_changes: Option<EndpointChanges>,
    specific: Option<SpecificMetrics>,
}

/// The metrics that both the EndpointSlice controller and the mirroring controller have.
#[derive(Clone, Debug)]
struct EndpointChanges {
    added: Histogram,
    removed: Histogram,
}

/// The metrics that are specific to the EndpointSlice controller or to the mirroring controller.
#[derive(Clone, Debug)]
enum SpecificMetrics {
    Slices(Family<HintingLabels, Histogram, fn() -> Histogram>),
    Mirroring { updated: Histogram, skipped: Histogram },
}

impl ControllerMetrics {
    /// Registers the metrics of a controller.
    pub(super) fn of(registry: &mut Registry, controller: ControllerId) -> Self {
        let registry = registry.sub_registry_with_prefix(controller.names().metrics);
        match controller {
            ControllerId::Slices => Self::slices(registry),
            ControllerId::Mirrors => Self::mirrors(registry),
            _ => Self::register(registry, "sync_duration_seconds"),
        }
    }

    fn slices(registry: &mut Registry) -> Self {
        let changed: Family<_, _, fn() -> Histogram> = Family::new_with_constructor(default_histogram);
        registry.register(
            "endpointslices_changed_per_sync",
            "Slices changed by a sync, by source of hints",
            changed.clone(),
        );
        let endpoint_changes = Some(EndpointChanges::register(registry));
        let common = Self::register(registry, "sync_duration_seconds");
        Self { endpoint_changes, specific: Some(SpecificMetrics::Slices(changed)), ..common }
    }

    fn mirrors(registry: &mut Registry) -> Self {
        let (updated, skipped) = (count_histogram(), count_histogram());
        registry.register("endpoints_updated_per_sync", "Endpoints changed by a sync", updated.clone());
        registry.register(
            "addresses_skipped_per_sync",
            "Addresses that are invalid or too many for a subset",
            skipped.clone(),
        );
        let endpoint_changes = Some(EndpointChanges::register(registry));
        let common = Self::register(registry, "endpoints_sync_duration");
        Self { endpoint_changes, specific: Some(SpecificMetrics::Mirroring { updated, skipped }), ..common }
    }

    fn register(registry: &mut Registry, duration_name: &str) -> Self {
        let new = Self {
            changes: Family::default(),
            syncs: Family::default(),
            duration: duration_histogram(),
            endpoint_changes: None,
            specific: None,
        };
        registry.register("changes", "Writes that succeeded", new.changes.clone());
        registry.register("syncs", "Reconciles, by result", new.syncs.clone());
        registry.register(
            duration_name,
            "Duration of a reconcile, including its writes, in seconds",
            new.duration.clone(),
        );
        new
    }

    /// Creates the counters at zero, so that the first failure or write shows up as an increase in Prometheus.
    pub(super) fn export_zeros(&self) {
        for result in [SyncResult::Success, SyncResult::Error, SyncResult::Stale] {
            drop(self.syncs.get_or_create(&ResultLabel { result: StaticValue(result.name()) }));
        }
        for verb in [Verb::Create, Verb::Update, Verb::Merge, Verb::Delete] {
            drop(self.changes.get_or_create(&OperationLabel { operation: StaticValue(verb.name()) }));
        }
    }

    pub(super) fn record_sync(&self, result: SyncResult, seconds: f64) {
        self.syncs.get_or_create(&ResultLabel { result: StaticValue(result.name()) }).inc();
        self.duration.observe(seconds);
    }

    pub(super) fn count_write(&self, verb: Verb) {
        self.changes.get_or_create(&OperationLabel { operation: StaticValue(verb.name()) }).inc();
    }

    #[allow(clippy::cast_precision_loss)] // endpoint counts are far below 2^52
    pub(super) fn record_plan(&self, planned: &Planned, writes: usize) {
        if let Some(endpoint_changes) = &self.endpoint_changes {
            endpoint_changes.added.observe(planned.added as f64);
            endpoint_changes.removed.observe(planned.removed as f64);
        }
        match &self.specific {
            Some(SpecificMetrics::Slices(changed)) => {
                changed.get_or_create(&planned.hinting).observe(writes as f64);
            }
            Some(SpecificMetrics::Mirroring { updated, skipped }) => {
                updated.observe(planned.updated as f64);
                skipped.observe(planned.skipped as f64);
            }
            None => {}
        }
    }
}

impl EndpointChanges {
    fn register(registry: &mut Registry) -> Self {
        let new = Self { added: count_histogram(), removed: count_histogram() };
        registry.register("endpoints_added_per_sync", "Endpoints added by a sync", new.added.clone());
        registry.register("endpoints_removed_per_sync", "Endpoints removed by a sync", new.removed.clone());
        new
    }
}
