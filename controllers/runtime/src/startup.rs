//! Starts and stops a set of controllers: their watches, their work queues and the sender of their Events.
//!
//! The watches run on every replica, so a standby's caches are warm. The controllers run only on the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use service_client::api::{RequestError, WatchError};
use service_client::objects::ObjectKind;
use service_client::status::request_error_of;
use service_client::watch::guard::{Guard, Observer};
use service_client::watch::outage::Outage;
use service_client::watch::stream::{Followed, WatchEvent, follow};
use tokio::sync::Notify;
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;

use crate::client::KubeApi;
use crate::controller::Controller;
use crate::readiness::{Pending, Readiness};
use crate::reconcile::{self, Reconciler, Reports, WorkQueue};
use crate::report::cause::Cause;
use crate::report::events::Reporter;
use crate::report::failures::Subject;
use crate::report::log::{About, Failure, FailureLog};
use crate::report::metrics::Metrics;
use crate::report::reconcile::Told;

/// How long a shutdown waits for writes in flight. The next leader sees their results.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

type Start = Box<dyn FnOnce(CancellationToken) -> BoxFuture<'static, ()> + Send + Sync>;

/// A set of controllers. Dropping it stops all of its tasks.
pub struct Runtime {
    shared: Arc<Shared>,
    readiness: Readiness,
    shutdown: CancellationToken,
    tasks: JoinSet<()>,
    first_lists: Vec<CancellationToken>,
    controllers: Vec<Start>,
}

/// What the tasks of a set share.
#[derive(Debug)]
struct Shared {
    reports: Reports,
    outage: Outage,
    queues: Mutex<BTreeMap<Controller, Arc<WorkQueue>>>,
}

/// The watch of one kind.
#[derive(Clone)]
pub struct Watch {
    guard: Arc<Guard>,
    status: Arc<WatchStatus>,
}

#[derive(Debug)]
struct WatchStatus {
    shared: Arc<Shared>,
    /// Cancelled when the first list is complete, or the kind turns out not to be served.
    listed: CancellationToken,
    readiness: Mutex<Option<Pending>>,
    has_objects: AtomicBool,
}

impl Runtime {
    /// A set without controllers. Its watches end at `shutdown`.
    #[must_use]
    pub fn new(
        api: KubeApi,
        metrics: &Metrics,
        listeners: &Told,
        failures: &Arc<FailureLog>,
        readiness: &Readiness,
        shutdown: &CancellationToken,
    ) -> Self {
        let api = Arc::new(api.counted(metrics.requests().clone()));
        let (events, send_events) = Reporter::new(api.clone(), Arc::clone(failures));
        let (metrics, listeners, failures) = (metrics.clone(), listeners.clone(), Arc::clone(failures));
        let reports = Reports { api, metrics, listeners, failures, events };
        let shared = Arc::new(Shared { reports, outage: Outage::default(), queues: Mutex::default() });
        let mut tasks = JoinSet::new();
        tasks.spawn(send_events);
        tasks.spawn(Arc::clone(&shared).probe_during_outages());
        let (readiness, shutdown) = (readiness.clone(), shutdown.clone());
        Self { shared, readiness, shutdown, tasks, first_lists: Vec::new(), controllers: Vec::new() }
    }

    /// The API server.
    #[must_use]
    pub fn api(&self) -> &Arc<KubeApi> {
        &self.shared.reports.api
    }

    /// The metrics of the process.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.shared.reports.metrics
    }

    /// Runs a task for as long as the set exists.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Ends the backoffs that rejected credentials caused whenever `renewed` is notified.
    pub fn retry_on_new_credentials(&mut self, renewed: Arc<Notify>) {
        let shared = Arc::clone(&self.shared);
        self.spawn(async move {
            loop {
                renewed.notified().await;
                shared.outage.renewed();
                shared.queues.lock().values().for_each(|queue| queue.server_returned());
            }
        });
    }

    /// Creates the work queue of a controller: up to `concurrency` keys run at a time, and changes of pods wait for `batch`.
    pub fn add_queue(&mut self, controller: Controller, concurrency: usize, batch: Duration) {
        self.shared
            .queues
            .lock()
            .insert(controller, Arc::new(WorkQueue::new(controller, concurrency, batch)));
    }

    /// The work queues. A controller without one is disabled.
    #[must_use]
    pub fn queues(&self) -> BTreeMap<Controller, Arc<WorkQueue>> {
        self.shared.queues.lock().clone()
    }

    /// Adds a controller to those that [`run`](Self::run) starts, unless it is disabled.
    pub fn add_controller(&mut self, controller: Controller, reconciler: impl Reconciler) {
        if let Some(queue) = self.queues().remove(&controller) {
            let reports = self.shared.reports.clone();
            self.controllers.push(Box::new(|stop| reconcile::run(queue, reconciler, reports, stop).boxed()));
        }
    }

    /// Declares a watch. The process is not ready before its first list is complete.
    pub fn watch(&mut self, kind: ObjectKind) -> Watch {
        let status = Arc::new(WatchStatus {
            shared: Arc::clone(&self.shared),
            listed: CancellationToken::new(),
            readiness: Mutex::new(Some(self.readiness.wait_for(kind.resource()))),
            has_objects: AtomicBool::new(false),
        });
        self.first_lists.push(status.listed.clone());
        Watch { guard: self.metrics().watches().health().guard(kind, status.clone(), None), status }
    }

    /// Starts a watch when the first lists of `after` are complete, and passes its events to `handle`.
    pub fn follow<O: Followed>(
        &mut self,
        watch: Watch,
        after: &[Watch],
        mut handle: impl FnMut(WatchEvent<O>) + Send + 'static,
    ) {
        let (after, shutdown) = (after.to_vec(), self.shutdown.clone());
        self.spawn(async move {
            for earlier in after {
                earlier.status.listed.cancelled().await;
            }
            let Watch { guard, status } = &watch;
            let Shared { reports, outage, .. } = &*status.shared;
            let handle = |event| match event {
                WatchEvent::ListEnds => {
                    if guard.listed_in_protobuf() {
                        reports.api.expect_protobuf();
                    }
                    status.has_objects.store(true, Ordering::Relaxed);
                    handle(event);
                    status.finish_first_list();
                }
                WatchEvent::Restored => {
                    reports.metrics.watches().restored(guard.kind());
                    handle(event);
                }
                _ => handle(event),
            };
            // The lab stops together with its controllers and closes their watches, which deserves no warning.
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {}
                () = follow(reports.api.client(), guard, outage, handle) => {}
            }
        });
    }

    /// Waits for the first list of every watch.
    pub async fn caches_filled(&self) {
        for listed in &self.first_lists {
            listed.cancelled().await;
        }
    }

    /// Runs the controllers until `stop`.
    ///
    /// # Errors
    /// If a controller panics.
    pub async fn run(&mut self, stop: &CancellationToken) -> Result<(), JoinError> {
        let mut running: JoinSet<()> = self.controllers.drain(..).map(|start| start(stop.clone())).collect();
        let stopped = async {
            while let Some(result) = running.join_next().await {
                result?;
            }
            stop.cancelled().await;
            Ok(())
        };
        tokio::select! {
            result = stopped => result,
            () = stop.cancelled().then(|()| tokio::time::sleep(SHUTDOWN_GRACE)) => {
                tracing::warn!("shutting down with requests still in flight");
                Ok(())
            }
        }
    }
}

impl std::fmt::Debug for Runtime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Runtime").finish_non_exhaustive()
    }
}

impl Shared {
    /// Sends a small request now and then during an outage, so that backoffs need not outlast it. Never returns.
    async fn probe_during_outages(self: Arc<Self>) {
        let responds = || async {
            let response = self.reports.api.client().apiserver_version().await;
            !response.is_err_and(|error| matches!(request_error_of(&error), RequestError::Unreachable(_)))
        };
        self.outage.probe(responds, || self.server_responded()).await;
    }

    fn server_responded(&self) {
        self.reports.failures.answered();
        if self.outage.answered() {
            self.queues.lock().values().for_each(|queue| queue.server_returned());
        }
    }
}

impl Watch {
    /// The watched kind.
    #[must_use]
    pub fn kind(&self) -> ObjectKind {
        self.guard.kind()
    }

    /// The resource version that the cache has reached, unless a list is in progress.
    #[must_use]
    pub fn resource_version(&self) -> Option<u64> {
        self.guard.resource_version()
    }

    /// Whether the kind has been listed and is still served. Otherwise its objects are unknown, which differs from none.
    #[must_use]
    pub fn has_objects(&self) -> bool {
        self.status.has_objects.load(Ordering::Relaxed)
    }
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Watch").field(&self.kind()).finish()
    }
}

impl WatchStatus {
    fn finish_first_list(&self) {
        drop(self.readiness.lock().take());
        self.listed.cancel();
    }
}

impl Observer for WatchStatus {
    fn answered(&self, _: ObjectKind) {
        self.shared.server_responded();
    }

    fn listed(&self, kind: ObjectKind) {
        self.shared.reports.metrics.watches().listed(kind);
    }

    fn works(&self, kind: ObjectKind) {
        self.shared.reports.failures.works(&Subject::Watch(kind));
    }

    fn failed(&self, kind: ObjectKind, error: &WatchError, again: Duration) {
        if error.is_not_served(kind) {
            self.answered(kind);
            self.works(kind);
            self.has_objects.store(false, Ordering::Relaxed);
            return self.finish_first_list();
        }
        let Reports { metrics, failures, .. } = &self.shared.reports;
        metrics.watches().failed(kind);
        // The list that follows a restore reports it, once for all kinds.
        if !matches!(error, WatchError::Back { .. }) {
            let failure = Failure { about: About::default(), cause: &Cause::of_watch(error), why: error };
            failures.failed(&Subject::Watch(kind), &[failure], Some(again));
        }
    }
}
