//! The metrics of the watches, by kind. They count lists, errors, restores of the API server from a backup, and lagging caches.

use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use service_client::objects::ObjectKind;
use service_client::watch::health::WatchHealth;

use super::labels::{StaticValue, WatchLabel};
use crate::last_logged::LastLogged;

/// If the API server is restored from a backup, each watch detects that separately. Detections within this time count as the same restore.
const SAME_RESTORE: Duration = Duration::from_mins(1);
/// How often a warning is logged while a cache keeps lagging behind the API server.
const LAG_REMINDER: Duration = Duration::from_mins(5);

/// The metrics of the watches.
#[derive(Clone, Debug, Default)]
pub struct WatchMetrics {
    lists: Family<WatchLabel, Counter>,
    errors: Family<WatchLabel, Counter>,
    unreadable: Family<WatchLabel, Counter>,
    restores: Family<WatchLabel, Counter>,
    lags: Family<WatchLabel, Counter>,
    restore_logged: LastLogged,
    lag_logged: LastLogged,
    health: WatchHealth,
}

impl WatchMetrics {
    /// Registers the metrics.
    #[must_use]
    pub fn register(registry: &mut Registry) -> Self {
        let new = Self::default();
        for (name, help, family) in [
            ("watch_lists", "Lists started, by kind", &new.lists),
            ("watch_errors", "Watch errors, by kind", &new.errors),
            (
                "unreadable_objects",
                "Objects skipped because they cannot be decoded, by kind",
                &new.unreadable,
            ),
            ("restores", "Lists that showed a restore of the API server, by kind", &new.restores),
            (
                "cache_lags",
                "Reconciles postponed because a cache was behind the API server, by kind",
                &new.lags,
            ),
        ] {
            registry.register(format!("service_controller_{name}"), help, family.clone());
        }
        registry.register_collector(Box::new(new.health.clone()));
        new
    }

    /// The state of the watches that these metrics describe.
    #[must_use]
    pub const fn health(&self) -> &WatchHealth {
        &self.health
    }

    /// Creates the series of a watch at zero, so that the first occurrence of a fault shows up as an increase in Prometheus.
    pub(crate) fn add(&self, resource: &'static str) {
        for family in [&self.lists, &self.errors, &self.unreadable, &self.restores, &self.lags] {
            drop(family.get_or_create(&WatchLabel { kind: StaticValue(resource) }));
        }
    }

    /// Counts the start of a list request for this kind.
    pub fn count_list(&self, resource: &'static str) {
        self.lists.get_or_create(&WatchLabel { kind: StaticValue(resource) }).inc();
    }

    /// Counts a failure of the watch of this kind.
    pub fn count_error(&self, resource: &'static str) {
        self.errors.get_or_create(&WatchLabel { kind: StaticValue(resource) }).inc();
    }

    /// Records that the API server was restored from a backup, as detected by a list of `kind`. A restore is logged once for all kinds.
    pub fn restored(&self, kind: ObjectKind) {
        self.restores.get_or_create(&WatchLabel { kind: StaticValue(kind.resource()) }).inc();
        if self.restore_logged.is_due(SAME_RESTORE) {
            tracing::warn!(
                watch = kind.resource(),
                "the API server was restored to an earlier state; replacing the caches"
            );
        }
    }

    /// Counts a reconcile that was postponed because the cache of a kind awaits a relist. A persistent lag is also logged.
    pub fn lagged(&self, kind: ObjectKind, is_persistent: bool) {
        self.lags.get_or_create(&WatchLabel { kind: StaticValue(kind.resource()) }).inc();
        if is_persistent && self.lag_logged.is_due(LAG_REMINDER) {
            tracing::warn!(
                watch = kind.resource(),
                "changes are waiting for a relist; the affected Services keep their endpoints until it is complete"
            );
        }
    }

    /// Counts an object of this kind that could not be decoded.
    pub fn count_undecodable(&self, resource: &'static str) {
        self.unreadable.get_or_create(&WatchLabel { kind: StaticValue(resource) }).inc();
    }
}
