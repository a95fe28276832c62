//! Runs a [`Reconciler`]. Every controller is run by the same function, `run`.

use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use service_client::api::RequestError;
use service_client::watch::cache::ObjectName;
use tokio_util::sync::CancellationToken;

use super::applier;
use super::attempt::Attempt;
use super::queue::WorkQueue;
use super::schedule::{Pause, RetryDelays, WakeAction, Work, WorkItem};
use crate::client::KubeApi;
use crate::controller::{ControllerId, Key};
use crate::report::events::Reporter;
use crate::report::failures::Subject;
use crate::report::log::FailureLog;
use crate::report::metrics::{Metrics, SyncResult};
use crate::report::reconcile::Listeners;
use crate::report::warnings::Warnings;

/// The time from a patch to the next reconcile of its key, if the watch delivers no change before then.
const RECHECK: Duration = Duration::from_secs(30);

/// The logic of a controller. The runtime schedules the reconciles, limits their concurrency, retries them and reports on them.
pub trait Reconciler: Send + Sync + 'static {
    /// Returns the work for the objects that are already cached. It is called once, when this replica starts to lead. From then on, the
    /// queue accepts the work that the watch handlers enqueue.
    fn first_work(&self) -> Vec<WorkItem<impl Into<ObjectName>>>;

    /// Brings the objects of one key up to date. No two reconciles of a key run at the same time.
    fn reconcile(&self, attempt: &Attempt) -> impl Future<Output = Outcome> + Send;
}

/// The result of a reconcile. On success, it may hold the time after which the key must be reconciled again even if no event arrives.
pub type Outcome = Result<Option<Duration>, Error>;

/// Why a reconcile has to be retried.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A read or a write failed.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The writes are not safe yet, because a cache lags or a replacement object has not been stored yet.
    #[error("the reconcile was postponed")]
    Postponed,
}

/// The hooks of shadow mode, in which writes are recorded instead of sent. The shadow client attaches these hooks to the response of every
/// read, as the extension `Arc<dyn Shadow>`.
pub trait Shadow: Send + Sync {
    /// Called when a controller has enqueued all of its keys.
    fn started(&self, controller: ControllerId, queue: &Arc<WorkQueue>);

    /// Runs a reconcile, and records the writes that it would have sent for `key`.
    fn plan<'a>(&'a self, key: String, reconcile: BoxFuture<'a, Outcome>) -> BoxFuture<'a, Outcome>;
}

fn shadow(api: &KubeApi) -> Option<&Arc<dyn Shadow>> {
    api.requests.shadow.get()?.get()
}

/// Where reconciles are reported.
#[derive(Clone)]
pub(crate) struct Reports {
    pub(crate) api: Arc<KubeApi>,
    pub(crate) metrics: Metrics,
    pub(crate) listeners: Listeners,
    pub(crate) failures: Arc<FailureLog>,
    pub(crate) events: Reporter,
}

struct Context<R> {
    queue: Arc<WorkQueue>,
    reconciler: Arc<R>,
    reports: Reports,
    /// The lasting problems of the keys that have any.
    warnings: Mutex<HashMap<ObjectName, Warnings>>,
    stop: CancellationToken,
}

/// Runs a controller until `stop`, and then waits for the reconciles that have begun.
pub(crate) async fn run(
    queue: Arc<WorkQueue>,
    reconciler: Arc<impl Reconciler>,
    reports: Reports,
    stop: CancellationToken,
) {
    let context =
        Arc::new(Context { queue, reconciler, reports, warnings: Mutex::default(), stop: stop.clone() });
    let Context { queue, reconciler, reports, .. } = &*Arc::clone(&context);
    let (wakeups, reconciles) = applier::start(move |key| Arc::clone(&context).on_wakeup(key), stop);
    queue.open(wakeups);
    queue.enqueue_all(reconciler.first_work());
    if let Some(shadow) = shadow(&reports.api) {
        shadow.started(queue.controller, queue);
    }
    reconciles.await;
}

impl<R: Reconciler> Context<R> {
    /// Reconciles a key that the applier woke, if the key is due and gets a permit. Returns the time until the key must be woken again.
    async fn on_wakeup(self: Arc<Self>, key: ObjectName) -> Option<Duration> {
        match self.queue.update(|schedule, now| schedule.start(&key, now)) {
            WakeAction::Wait => None,
            WakeAction::Later(delay) => Some(delay),
            WakeAction::Run(work) => {
                // The future is boxed, because most wake-ups during a backlog do not reach this branch.
                Box::pin(self.reconcile(&key, work)).await;
                self.queue.finish(&key)
            }
        }
    }

    async fn reconcile(&self, key: &ObjectName, work: Work) {
        let Reports { api, metrics, listeners, failures, events } = &self.reports;
        let controller = self.queue.controller;
        let running = metrics.reconcile_began(controller, Some(work.waited.queued));
        let attempt = Attempt::new(Key::new(controller, &key.namespace, &key.name), metrics, listeners)
            .with_work(&work);
        *attempt.warnings() = self.warnings.lock().remove(key).unwrap_or_default();
        let outcome = match shadow(api) {
            Some(shadow) => {
                let key = format!("{}/{} ({})", key.namespace, key.name, controller.name());
                shadow.plan(key, Box::pin(self.reconciler.reconcile(&attempt))).await
            }
            None => self.reconciler.reconcile(&attempt).await,
        };
        drop(running);
        attempt.report(events);
        let mut warnings = std::mem::take(&mut *attempt.warnings());
        let next_warning = warnings.end_reconcile(outcome.is_ok() && !attempt.keeps_warnings());
        if next_warning.is_some() {
            self.warnings.lock().insert(key.clone(), warnings);
        }

        let RetryDelays { backoff, pause } = self.queue.update(|schedule, now| {
            attempt.record_pacing(&mut schedule.pacing, now);
            match &outcome {
                Ok(requeue_after) => {
                    let recheck = attempt.needs_recheck().then_some(RECHECK);
                    let requeue_after = [*requeue_after, recheck, next_warning].into_iter().flatten().min();
                    schedule.succeeded(key, requeue_after, now);
                    RetryDelays::default()
                }
                Err(Error::Request(error)) => schedule.failed(key, work, Some(error), now),
                Err(Error::Postponed) => schedule.failed(key, work, None, now),
            }
        });
        let subject = Subject::Key(controller, key.clone());
        let result = match &outcome {
            Err(Error::Request(error)) => {
                attempt.report_failure(error, backoff, failures, events);
                metrics.reconcile_failed(
                    controller,
                    matches!(error, RequestError::Rejected { .. } | RequestError::Unencodable(_)),
                );
                SyncResult::Error
            }
            Err(Error::Postponed) => SyncResult::Stale,
            Ok(_) if attempt.any_request_succeeded() => {
                failures.record_success(&subject);
                SyncResult::Success
            }
            Ok(_) => {
                failures.record_idle(&subject);
                SyncResult::Success
            }
        };
        metrics.reconcile_ended(controller, result, attempt.started().elapsed().as_secs_f64());
        if result == SyncResult::Error {
            self.stop.run_until_cancelled(self.pause(key, pause)).await;
        }
    }

    async fn pause(&self, key: &ObjectName, pause: Pause) {
        match pause {
            Pause::None => {}
            Pause::UntilEvent(longest) => {
                let _ = tokio::time::timeout(longest, self.queue.wait_for_event(key)).await;
            }
            Pause::Fixed(time) => tokio::time::sleep(time).await,
        }
    }
}
