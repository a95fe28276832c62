//! The one function that runs a controller, on kube-runtime's `Controller`.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, future, stream};
use kube::runtime::controller::{Action, Controller};
use service_client::api::RequestError;
use tokio_util::sync::CancellationToken;

use super::attempt::Attempt;
use super::queue::{StoredKey, WorkQueue};
use super::schedule::{Turn, Work};
use crate::client::KubeApi;
use crate::controller::Key;
use crate::report::events::{REPEAT_WARNINGS, Reporter};
use crate::report::failures::Subject;
use crate::report::log::FailureLog;
use crate::report::metrics::{Metrics, SyncResult};
use crate::report::reconcile::Told;

/// What a controller does. The runtime schedules it, limits it, retries it and reports on it.
pub trait Reconciler: Send + Sync + 'static {
    /// Enqueues every key. It is called once, when this replica starts to lead.
    fn enqueue_all(&self);

    /// Brings the objects of one key up to date. No two reconciles of a key run at the same time.
    fn reconcile(&self, attempt: &Attempt) -> impl Future<Output = Outcome> + Send;

    /// Enqueues the keys with a lasting warning, so that its Event is emitted again before the API server expires it.
    fn repeat_warnings(&self) {}
}

impl<R: Reconciler> Reconciler for Arc<R> {
    fn enqueue_all(&self) {
        R::enqueue_all(self);
    }

    fn reconcile(&self, attempt: &Attempt) -> impl Future<Output = Outcome> + Send {
        R::reconcile(self, attempt)
    }

    fn repeat_warnings(&self) {
        R::repeat_warnings(self);
    }
}

/// The result of a reconcile: on success, the time after which the key needs another one without any event.
pub type Outcome = Result<Option<Duration>, Error>;

/// Why a reconcile has to be retried.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A read or a write failed.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The writes are not safe yet, because a cache lags or a replacement is not stored.
    #[error("the reconcile was postponed")]
    Postponed,
}

/// Where reconciles are reported.
#[derive(Clone, Debug)]
pub(crate) struct Reports {
    pub(crate) api: Arc<KubeApi>,
    pub(crate) metrics: Metrics,
    pub(crate) listeners: Told,
    pub(crate) failures: Arc<FailureLog>,
    pub(crate) events: Reporter,
}

struct Context<R> {
    queue: Arc<WorkQueue>,
    reconciler: R,
    reports: Reports,
}

/// Runs a controller until `stop`, and then waits for the reconciles that have begun.
pub(crate) async fn run(
    queue: Arc<WorkQueue>,
    reconciler: impl Reconciler,
    reports: Reports,
    stop: CancellationToken,
) {
    let (store, triggers) = queue.open();
    reconciler.enqueue_all();
    let context = Arc::new(Context { queue, reconciler, reports });
    let reconciles = Controller::for_stream(stream::empty(), store)
        .reconcile_on(triggers)
        .graceful_shutdown_on(stop.cancelled_owned())
        .run(wake, |_, never, _| match *never {}, Arc::clone(&context));
    let warnings = async {
        loop {
            tokio::time::sleep(REPEAT_WARNINGS).await;
            context.reconciler.repeat_warnings();
        }
    };
    tokio::select! {
        // Each reconcile reports itself. kube's only error is a timer of a key that has been reconciled since.
        () = reconciles.for_each(|_| future::ready(())) => {}
        () = warnings => {}
    }
}

/// Reconciles a key that kube's `Controller` woke, if it is due and gets a permit.
async fn wake<R: Reconciler>(stored: Arc<StoredKey>, context: Arc<Context<R>>) -> Result<Action, Infallible> {
    let key = context.queue.key(&stored);
    let again = match context.queue.update(|schedule, now| schedule.start(&key, now)) {
        Turn::Wait => None,
        Turn::Later(delay) => Some(delay),
        Turn::Run(work) => {
            // Boxed, because most wake-ups under a backlog do not get here.
            Box::pin(context.reconcile(&key, work)).await;
            context.queue.finish(&key)
        }
    };
    Ok(again.map_or_else(Action::await_change, Action::requeue))
}

impl<R: Reconciler> Context<R> {
    async fn reconcile(&self, key: &Key, work: Work) {
        let Reports { api, metrics, listeners, failures, events } = &self.reports;
        let running = metrics.begin(key.controller, Some(work.waited.queued));
        let attempt = Attempt::new(key.clone(), work.trigger.clone(), metrics, listeners).after(&work);
        let outcome = self.reconciler.reconcile(&attempt).await;
        drop(running);
        attempt.report(events);

        let backoff = self.queue.update(|schedule, now| {
            attempt.pace(&mut schedule.pacing, now);
            match &outcome {
                Ok(again) => {
                    schedule.succeeded(key, *again, now);
                    Duration::ZERO
                }
                Err(Error::Request(error)) => schedule.failed(key, work, Some(error), now),
                Err(Error::Postponed) => schedule.failed(key, work, None, now),
            }
        });
        let subject = Subject::Key(key.clone());
        let result = match &outcome {
            // Shadow mode reports the write as a difference, and needs to see it again.
            Err(Error::Request(RequestError::Busy { .. })) if api.writes_are_withheld() => {
                SyncResult::Success
            }
            Err(Error::Request(error)) => {
                attempt.report_failure(error, backoff, failures, events);
                metrics.retried(key.controller);
                if matches!(error, RequestError::Rejected { .. }) {
                    metrics.rejected(key.controller);
                }
                SyncResult::Error
            }
            Err(Error::Postponed) => SyncResult::Stale,
            Ok(_) if attempt.a_request_succeeded() => {
                failures.works(&subject);
                SyncResult::Success
            }
            Ok(_) => {
                failures.rests(&subject);
                SyncResult::Success
            }
        };
        metrics.synced(key.controller, result, attempt.started().elapsed().as_secs_f64());
    }
}
