//! The state of a process's watches: which caches are stale, and which kinds the server does not serve.
//!
//! Readiness, leader election and metrics read this state. This module also logs a missing kind, once per process.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use tokio::time::Instant;

use super::guard::{Guard, Observer};
use crate::api::{RequestError, WatchError};
use crate::objects::{CustomKind, ObjectKind, Watched};

/// The state of all watches that were created with [`guard_of`](Self::guard_of), by resource name. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct WatchHealth(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    watches: Vec<Watch>,
    not_served: BTreeSet<&'static str>,
    missing_is_expected: bool,
}

#[derive(Debug)]
struct Watch {
    kind: ObjectKind,
    resource: &'static str,
    guard: Weak<Guard>,
    has_data: bool,
    /// While the watch is failing: the time of the first error, and the latest error.
    failure: Option<(Instant, WatchError)>,
}

/// A watch that failed and has not recovered.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot list or watch {resource}: {error}")]
#[non_exhaustive]
pub struct WatchFailure {
    /// The kind. Several custom resources share the same `ObjectKind`.
    pub kind: ObjectKind,
    /// The plural resource name that URL paths, RBAC rules and metrics use.
    pub resource: &'static str,
    /// The latest error.
    pub error: WatchError,
    /// Time since the first error.
    pub duration: Duration,
    /// Whether the consumer has already received objects. If so, they may now be out of date.
    pub stale: bool,
}

impl WatchHealth {
    /// The guard for a tracked watch of `K`.
    #[must_use]
    pub fn guard_of<K: Watched>(&self, observer: Arc<dyn Observer>) -> Arc<Guard> {
        self.track(K::KIND, K::CUSTOM, observer, None)
    }

    /// Like [`Guard::new`], and tracks the watch.
    #[must_use]
    pub fn guard(
        &self,
        kind: ObjectKind,
        observer: Arc<dyn Observer>,
        partial: Option<Arc<AtomicBool>>,
    ) -> Arc<Guard> {
        self.track(kind, None, observer, partial)
    }

    fn track(
        &self,
        kind: ObjectKind,
        custom: Option<CustomKind>,
        observer: Arc<dyn Observer>,
        partial: Option<Arc<AtomicBool>>,
    ) -> Arc<Guard> {
        let names = custom.unwrap_or(CustomKind {
            group: kind.group(),
            version: kind.version(),
            kind: kind.name(),
            plural: kind.resource(),
        });
        let mut state = self.0.lock();
        let tracker = Tracker { health: self.clone(), index: state.watches.len(), names, observer };
        let guard = Guard::new(kind, Arc::new(tracker), partial);
        state.watches.push(Watch {
            kind,
            resource: names.plural,
            guard: Arc::downgrade(&guard),
            has_data: false,
            failure: None,
        });
        guard
    }

    /// Logs missing kinds at info level instead of as warnings.
    pub fn expect_missing_kinds(&self) {
        self.0.lock().missing_is_expected = true;
    }

    /// The watches that are failing. A kind that is [not served](WatchError::is_not_served) does not count.
    #[must_use]
    pub fn failures(&self) -> Vec<WatchFailure> {
        let failure = |watch: &Watch| {
            let (since, error) = watch.failure.clone()?;
            Some(WatchFailure {
                kind: watch.kind,
                resource: watch.resource,
                error,
                duration: since.elapsed(),
                stale: watch.has_data,
            })
        };
        self.0
            .lock()
            .watches
            .iter()
            .filter(|watch| watch.guard.strong_count() > 0)
            .filter_map(failure)
            .collect()
    }

    /// Waits until a watch has failed with a 403 or a 404, or has been failing for the duration `patience`, and returns that failure.
    /// One-off commands use this to give up instead of waiting forever.
    pub async fn gives_up(&self, patience: Duration) -> WatchFailure {
        let is_final = |failure: &WatchFailure| {
            failure.duration >= patience
                || matches!(
                    failure.error,
                    WatchError::Refused(RequestError::Rejected { code: 403, .. } | RequestError::NotFound(_))
                )
        };
        loop {
            if let Some(failure) = self.failures().into_iter().find(is_final) {
                return failure;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Reopens every watch at its last version, without a list.
    pub fn reopen_all(&self) {
        for (_, guard) in self.guards() {
            guard.reopen();
        }
    }

    fn guards(&self) -> Vec<(&'static str, Arc<Guard>)> {
        self.0
            .lock()
            .watches
            .iter()
            .filter_map(|watch| Some((watch.resource, watch.guard.upgrade()?)))
            .collect()
    }
}

impl Collector for WatchHealth {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (mut stale, mut served) = (BTreeMap::new(), BTreeMap::new());
        let state = self.0.lock();
        for Watch { resource, failure, .. } in &state.watches {
            let seconds = failure.as_ref().map_or(0.0, |(since, _)| since.elapsed().as_secs_f64());
            let longest = stale.entry(*resource).or_insert(0.0);
            *longest = seconds.max(*longest);
            served.insert(*resource, f64::from(!state.not_served.contains(resource)));
        }
        for (name, help, values) in [
            (
                "service_controller_watch_stale_seconds",
                "Time since a watch failed, or 0 while it works",
                stale,
            ),
            ("service_controller_kind_served", "Whether the API server serves a watched kind", served),
        ] {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (resource, value) in values {
                family.encode_family(&[("kind", resource)])?.encode_gauge(&value)?;
            }
        }
        drop(state);
        // If a kind has several watches, report the version of the watch that is furthest behind.
        let mut versions = BTreeMap::new();
        for (resource, guard) in self.guards() {
            let version = guard.resource_version().unwrap_or_default();
            let lowest = versions.entry(resource).or_insert(version);
            *lowest = version.min(*lowest);
        }
        let mut family = encoder.encode_descriptor(
            "service_controller_watch_resource_version",
            "The resource version that a cache has reached, or 0 during a list",
            None,
            MetricType::Gauge,
        )?;
        for (resource, version) in versions {
            let version = i64::try_from(version).unwrap_or(i64::MAX);
            family.encode_family(&[("resource", resource)])?.encode_gauge(&version)?;
        }
        Ok(())
    }
}

/// Records the state of one watch, then notifies its consumer.
struct Tracker {
    health: WatchHealth,
    index: usize,
    names: CustomKind,
    observer: Arc<dyn Observer>,
}

impl Tracker {
    fn log_not_served(&self, kind: ObjectKind, is_expected: bool) {
        let CustomKind { group, version, kind: name, plural } = self.names;
        let missing = format!("the API server does not serve {name} ({group}/{version})");
        match kind.if_not_served().filter(|_| plural == kind.resource()) {
            Some((effect, remedy)) if is_expected => {
                tracing::info!(watch = plural, "{missing}, so {effect}; {remedy}");
            }
            Some((effect, remedy)) => tracing::warn!(watch = plural, "{missing}, so {effect}; {remedy}"),
            // This is one of the custom resources that configure load balancer addresses. They are alternatives, so some may be missing.
            None => tracing::info!(watch = plural, "{missing}; continuing without it"),
        }
    }
}

impl Observer for Tracker {
    fn answered(&self, kind: ObjectKind) {
        let mut state = self.health.0.lock();
        state.watches[self.index].has_data = true;
        if state.not_served.remove(self.names.plural) {
            tracing::info!(watch = self.names.plural, "the API server now serves {}", self.names.kind);
        }
        drop(state);
        self.observer.answered(kind);
    }

    fn listed(&self, kind: ObjectKind) {
        self.observer.listed(kind);
    }

    fn undecodable(&self, kind: ObjectKind) {
        self.observer.undecodable(kind);
    }

    fn works(&self, kind: ObjectKind) {
        self.health.0.lock().watches[self.index].failure = None;
        self.observer.works(kind);
    }

    fn failed(&self, kind: ObjectKind, error: &WatchError, again: Duration) {
        let mut state = self.health.0.lock();
        let watch = &mut state.watches[self.index];
        let since = watch.failure.take().map_or_else(Instant::now, |(since, _)| since);
        if error.is_not_served(kind) {
            watch.has_data = false;
            if state.not_served.insert(self.names.plural) {
                self.log_not_served(kind, state.missing_is_expected);
            }
        } else {
            watch.failure = Some((since, error.clone()));
        }
        drop(state);
        self.observer.failed(kind, error, again);
    }
}
