//! The announcer's side of the API server: its caches, and the writer of the `Announced` condition.

mod facts;
mod state;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use service_client::watch::health::WatchHealth;
use service_client::watch::stream::Selectors;
use service_controllers_runtime::controller::ControllerId;
use service_controllers_runtime::readiness::Pending;
use service_controllers_runtime::startup::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::time::{MissedTickBehavior, interval};

pub(crate) use facts::Scope;
use state::State;
use writer::ConditionWriter;

use crate::metrics::AnnouncerMetrics;
use crate::node::{Input, Report};

const CONCURRENCY: usize = 4;
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

/// The caches of one announcer.
pub(crate) struct Cluster(Arc<Mutex<State>>);

impl Cluster {
    /// Adds the watches and the writer to `runtime`.
    pub(crate) fn add_to(runtime: &mut Runtime, scope: Scope, metrics: AnnouncerMetrics) -> Self {
        let queue = runtime.add_queue(ControllerId::Announcer, CONCURRENCY, Duration::ZERO);
        let metallb_namespace = scope.metallb_namespace.clone();
        let state = Arc::new(Mutex::new(State::new(scope, metrics, Arc::clone(&queue))));
        runtime.follow_kind(Selectors::default(), &state, State::service_event);
        runtime.follow_kind(Selectors::default(), &state, State::slice_event);
        runtime.follow_kind(Selectors::default(), &state, State::node_event);
        runtime.follow_kind(Selectors::default(), &state, State::own_pool_event);
        if let Some(namespace) = metallb_namespace {
            let selectors =
                Selectors { fields: Some(format!("metadata.namespace={namespace}")), labels: None };
            runtime.follow_kind(selectors.clone(), &state, State::metallb_pool_event);
            runtime.follow_kind(selectors, &state, State::advertisement_event);
        }
        runtime
            .add_reconciler(queue, ConditionWriter { state: Arc::clone(&state), patcher: runtime.patcher() });
        Self(state)
    }

    /// Sends changes to the election, and applies its reports. Call it when the caches are filled.
    /// `starting` ends when this process has joined the election.
    pub(crate) async fn exchange(
        self,
        inputs: UnboundedSender<Input>,
        mut reports: UnboundedReceiver<Report>,
        health: WatchHealth,
        starting: Pending,
    ) {
        let mut starting = Some(starting);
        let changed = Arc::clone(&self.0.lock().changed);
        self.0.lock().warn_of_unknown_node();
        let (mut health_checks, mut was_stale) = (interval(HEALTH_INTERVAL), false);
        health_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut input = Some(Input::Addresses(self.0.lock().take_changes()));
        while input.is_none_or(|input| inputs.send(input).is_ok()) {
            input = tokio::select! {
                () = changed.notified() => {
                    let changes = self.0.lock().take_changes();
                    (!changes.is_empty()).then_some(Input::Addresses(changes))
                }
                report = reports.recv() => {
                    let Some(report) = report else { return };
                    if matches!(report, Report::Membership(now) if now.has_joined) && starting.take().is_some() {
                        tracing::info!("joined the election");
                    }
                    self.0.lock().apply(report);
                    None
                }
                _ = health_checks.tick() => {
                    let is_stale = health.failures().iter().any(|failure| failure.stale);
                    (std::mem::replace(&mut was_stale, is_stale) != is_stale).then_some(Input::Stale(is_stale))
                }
            };
        }
    }
}
