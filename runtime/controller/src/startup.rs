//! Starts and stops a set of controllers: their watches, their work queues and the sender of their Events.
//!
//! The watches run on every replica, so that a standby is ready to take over. The controllers run only on the leader, and each starts when
//! the kinds that it reads have been listed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use service_client::api::{RequestError, WatchError};
use service_client::objects::{Lenient, ObjectKind, Watched};
use service_client::status::request_error_of;
use service_client::watch::guard::{Guard, Observer};
use service_client::watch::outage::Outage;
use service_client::watch::set::WatchSet;
use service_client::watch::stream::{Followed, Selectors, WatchEvent};
use tokio::sync::Notify;
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;

use crate::client::KubeApi;
use crate::controller::ControllerId;
use crate::readiness::{Pending, Readiness};
use crate::reconcile::{self, Patcher, Queues, Reconciler, Reports, WorkItem, WorkQueue};
use crate::report::events::Reporter;
use crate::report::log::FailureLog;
use crate::report::metrics::Metrics;
use crate::report::reconcile::Listeners;
use crate::report::watch::WatchReport;

/// How long a shutdown waits for writes in flight. The next leader sees their results.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

/// Some watches start only after other kinds have been listed. This limits that wait, in case one of those kinds cannot be listed.
const EARLIER_LISTS_TIMEOUT: Duration = Duration::from_millis(500);

type StartController = Box<dyn FnOnce(CancellationToken) -> BoxFuture<'static, ()> + Send + Sync>;

/// A set of controllers. Dropping it stops all of its tasks.
pub struct Runtime {
    shared: Arc<Shared>,
    readiness: Readiness,
    shutdown: CancellationToken,
    tasks: WatchSet,
    queues: Queues,
    watches: Vec<Watch>,
    /// Each controller, and the watches that it reads.
    controllers: Vec<(StartController, Vec<Watch>)>,
}

/// The state that is shared by the tasks of a `Runtime` and of its siblings (see `Runtime::sibling`).
struct Shared {
    reports: Reports,
    outage: Arc<Outage>,
    queues: Mutex<Vec<Arc<WorkQueue>>>,
}

/// The watch of one kind.
#[derive(Clone)]
pub struct Watch {
    guard: Arc<Guard>,
    status: Arc<WatchStatus>,
}

struct WatchStatus {
    shared: Arc<Shared>,
    /// Cancelled when the first list is complete, or the kind turns out not to be served.
    listed: CancellationToken,
    readiness: Mutex<Option<Pending>>,
    has_objects: AtomicBool,
    is_failing: AtomicBool,
    failures: AtomicU64,
    report: WatchReport,
}

impl Runtime {
    /// Creates an empty set of controllers. Its watches end when `shutdown` is cancelled.
    #[must_use]
    pub fn new(
        api: KubeApi,
        metrics: &Metrics,
        listeners: &Listeners,
        failures: &Arc<FailureLog>,
        readiness: &Readiness,
        shutdown: &CancellationToken,
    ) -> Self {
        let api = Arc::new(api.counted(metrics.requests().clone()));
        let (events, send_events) = Reporter::new(api.clone(), Arc::clone(failures));
        let reports = Reports {
            api,
            metrics: metrics.clone(),
            listeners: listeners.clone(),
            failures: Arc::clone(failures),
            events,
        };
        let shared = Arc::new(Shared { reports, outage: Arc::default(), queues: Mutex::default() });
        let mut runtime = Self::empty(&shared, readiness, shutdown);
        runtime.spawn(send_events);
        runtime.spawn(shared.probe_during_outages());
        runtime
    }

    /// Creates another set of controllers with its own watches and queues. The new set shares this set's client, rate limit and reports,
    /// and must not outlive this set.
    #[must_use]
    pub fn sibling(&self) -> Self {
        Self::empty(&self.shared, &self.readiness, &self.shutdown)
    }

    fn empty(shared: &Arc<Shared>, readiness: &Readiness, shutdown: &CancellationToken) -> Self {
        Self {
            shared: Arc::clone(shared),
            readiness: readiness.clone(),
            shutdown: shutdown.clone(),
            tasks: WatchSet::new(
                shared.reports.api.client().clone(),
                Arc::clone(&shared.outage),
                shutdown.clone(),
            ),
            queues: Queues::default(),
            watches: Vec::new(),
            controllers: Vec::new(),
        }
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

    /// The failure log of the process.
    #[must_use]
    pub fn failures(&self) -> &Arc<FailureLog> {
        &self.shared.reports.failures
    }

    /// The readiness checks of the process.
    #[must_use]
    pub const fn readiness(&self) -> &Readiness {
        &self.readiness
    }

    /// The sender of Events.
    #[must_use]
    pub fn events(&self) -> &Reporter {
        &self.shared.reports.events
    }

    /// Runs a task for as long as the set exists.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Waits until a watch or another task has panicked. Use it to detect panics before calling [`run`](Self::run), which detects
    /// them itself.
    pub async fn panicked(&mut self) -> JoinError {
        self.tasks.panicked().await
    }

    /// Whenever `renewed` is notified, ends the backoffs that began because the API server rejected the old credentials.
    pub fn retry_on_new_credentials(&mut self, renewed: Arc<Notify>) {
        let shared = Arc::clone(&self.shared);
        self.spawn(async move {
            loop {
                renewed.notified().await;
                shared.outage.renewed();
                shared.queues.lock().iter().for_each(|queue| queue.end_outage_backoffs());
            }
        });
    }

    /// Creates the work queue of a controller: up to `concurrency` keys run at a time, and the reconciles for pod changes are delayed by
    /// `batch`.
    pub fn add_queue(
        &mut self,
        controller: ControllerId,
        concurrency: usize,
        batch: Duration,
    ) -> Arc<WorkQueue> {
        let queue = Arc::new(WorkQueue::new(controller, concurrency, batch));
        let measured = Arc::downgrade(&queue);
        self.metrics().attach_queue(queue.controller, Box::new(move || Some(measured.upgrade()?.depth())));
        self.shared.queues.lock().push(Arc::clone(&queue));
        self.queues.0.insert(queue.controller, Arc::clone(&queue));
        queue
    }

    /// The work queues that have been added so far.
    #[must_use]
    pub fn queues(&self) -> Queues {
        self.queues.clone()
    }

    /// Registers a controller, so that [`run`](Self::run) starts it. The controller reads all watches that have been declared so far.
    pub fn add_controller(&mut self, queue: Arc<WorkQueue>, reconciler: Arc<impl Reconciler>) {
        self.add_controller_reading(queue, reconciler, self.watches.clone());
    }

    /// Like [`add_controller`](Self::add_controller), for a controller that reads only some of the watches.
    pub fn add_controller_reading(
        &mut self,
        queue: Arc<WorkQueue>,
        reconciler: Arc<impl Reconciler>,
        watches: Vec<Watch>,
    ) {
        for watch in &watches {
            watch.status.report.add_reader(queue.controller.name());
        }
        let reports = self.shared.reports.clone();
        let start = Box::new(|stop| reconcile::run(queue, reconciler, reports, stop).boxed());
        self.controllers.push((start, watches));
    }

    /// Returns a client that sends patches only while this replica leads.
    #[must_use]
    pub fn patcher(&self) -> Patcher {
        Patcher(self.api().fenced_client())
    }

    /// Declares a watch. The process is not ready before the watch's first list is complete.
    pub fn watch(&mut self, kind: ObjectKind) -> Watch {
        let status = self.watch_status(kind.resource());
        let watch = Watch { guard: self.metrics().watches().health().guard(kind, status.clone()), status };
        self.watches.push(watch.clone());
        watch
    }

    /// Declares a watch that neither readiness, the election nor any controller waits for. If it fails, the log names `reader` as affected.
    pub fn optional_watch<K: Watched>(&self, reader: &'static str) -> Watch {
        let status = self.watch_status(K::KIND.resource());
        drop(status.readiness.lock().take());
        status.report.add_reader(reader);
        Watch { guard: Guard::new(K::KIND, status.clone()), status }
    }

    fn watch_status(&self, resource: &'static str) -> Arc<WatchStatus> {
        Arc::new(WatchStatus {
            shared: Arc::clone(&self.shared),
            listed: CancellationToken::new(),
            report: WatchReport::new(resource, self.metrics().watches(), &self.shared.reports.failures),
            readiness: Mutex::new(Some(self.readiness.wait_for(resource))),
            has_objects: AtomicBool::new(false),
            is_failing: AtomicBool::new(false),
            failures: AtomicU64::new(0),
        })
    }

    /// Declares and starts the watch of a kind. A custom resource that is not installed counts as having no objects.
    ///
    /// `handle` applies each watch event to `state`, and returns the work that the event causes. That work is enqueued after the lock has
    /// been released. Add the queues first.
    pub fn follow_kind<K: Watched, S: Send + 'static>(
        &mut self,
        selectors: Selectors,
        state: &Arc<Mutex<S>>,
        handle: fn(&mut S, WatchEvent<Lenient<K>>) -> Vec<WorkItem>,
    ) {
        let (watch, state, queues) = (self.watch(K::KIND), Arc::clone(state), self.queues());
        self.follow_selected(watch, &[], selectors, move |event| {
            let work = handle(&mut state.lock(), event);
            queues.enqueue(work);
        });
    }

    /// Starts a watch, and passes its events to `handle`. The start is delayed until the watches in `after` have completed their first
    /// lists, but by no more than `EARLIER_LISTS_TIMEOUT`.
    pub fn follow<O: Followed>(
        &mut self,
        watch: Watch,
        after: &[Watch],
        handle: impl FnMut(WatchEvent<O>) + Send + 'static,
    ) {
        self.follow_selected(watch, after, Selectors::default(), handle);
    }

    /// Like [`follow`](Self::follow), for the objects that match `selectors`.
    pub fn follow_selected<O: Followed>(
        &mut self,
        watch: Watch,
        after: &[Watch],
        selectors: Selectors,
        mut handle: impl FnMut(WatchEvent<O>) + Send + 'static,
    ) {
        let earlier_lists = tokio::time::timeout(EARLIER_LISTS_TIMEOUT, all_listed(after.to_vec())).map(drop);
        let Watch { guard, status } = watch;
        self.tasks.start_after(earlier_lists, Arc::clone(&guard), selectors, move |event| match event {
            WatchEvent::ListEnds => {
                if guard.listed_in_protobuf() {
                    status.shared.reports.api.expect_protobuf();
                }
                status.has_objects.store(true, Ordering::Relaxed);
                handle(event);
                status.finish_first_list();
            }
            WatchEvent::Restored
                if !guard.kind().configures_load_balancers() && guard.kind() != ObjectKind::Leases =>
            {
                status.shared.reports.metrics.watches().restored(guard.kind());
                handle(event);
            }
            _ => handle(event),
        });
    }

    /// Waits for the first list of every watch.
    pub fn first_lists(&self) -> impl Future<Output = ()> + use<> {
        all_listed(self.watches.clone())
    }

    /// Waits until at least one controller has the lists that it needs. Never returns if there is no controller.
    pub fn can_run(&self) -> impl Future<Output = ()> + use<> {
        let controllers: FuturesUnordered<_> =
            self.controllers.iter().map(|(_, watches)| all_listed(watches.clone())).collect();
        controllers.chain(stream::pending()).into_future().map(drop)
    }

    /// Runs the controllers until `stop`. Each starts when the kinds that it reads have been listed.
    ///
    /// # Errors
    /// If a controller, a watch or another task panics.
    pub async fn run(&mut self, stop: &CancellationToken) -> Result<(), JoinError> {
        let mut running = JoinSet::new();
        for (start, watches) in self.controllers.drain(..) {
            let stop = stop.clone();
            running.spawn(async move {
                if stop.run_until_cancelled(all_listed(watches)).await.is_some() {
                    start(stop).await;
                }
            });
        }
        let stopped = async {
            while let Some(result) = running.join_next().await {
                result?;
            }
            stop.cancelled().await;
            Ok(())
        };
        tokio::select! {
            result = stopped => result,
            panic = self.panicked() => Err(panic),
            () = stop.cancelled().then(|()| tokio::time::sleep(SHUTDOWN_GRACE)) => {
                tracing::warn!("shutting down with requests still in flight");
                Ok(())
            }
        }
    }
}

async fn all_listed(watches: Vec<Watch>) {
    for watch in watches {
        watch.status.listed.cancelled().await;
    }
}

impl Shared {
    /// During an outage, periodically probes the server with a small request, so that backoffs end as soon as the server is reachable
    /// again. This function never returns.
    async fn probe_during_outages(self: Arc<Self>) {
        let responds = || async {
            let response = self.reports.api.client().apiserver_version().await;
            !response.is_err_and(|error| matches!(request_error_of(&error), RequestError::Unreachable(_)))
        };
        self.outage.probe(responds, || self.server_responded()).await;
    }

    fn server_responded(&self) {
        self.reports.failures.record_response();
        if self.outage.answered() {
            self.queues.lock().iter().for_each(|queue| queue.end_outage_backoffs());
        }
    }
}

impl Watch {
    /// The watched kind.
    #[must_use]
    pub fn kind(&self) -> ObjectKind {
        self.guard.kind()
    }

    /// The resource version that the cache has reached, or `None` while a list is in progress.
    #[must_use]
    pub fn resource_version(&self) -> Option<u64> {
        self.guard.resource_version()
    }

    /// Whether the watch has been open for a while. If so, the API server has not just been restored, because a restore closes watches.
    #[must_use]
    pub fn is_steady(&self) -> bool {
        self.guard.is_steady()
    }

    /// Whether a list or the watch has failed, and the watch has not recovered since.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.status.is_failing.load(Ordering::Relaxed)
    }

    /// How often a list or the watch has failed.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.status.failures.load(Ordering::Relaxed)
    }

    /// Replaces the cache with a new list, as soon as a list request succeeds.
    pub fn relist(&self) {
        self.guard.request_list();
    }

    /// Whether the kind has been listed and is still served. If this is false, an empty cache does not mean that no objects exist.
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
    fn on_response(&self, _: ObjectKind) {
        self.shared.server_responded();
    }

    fn on_list(&self, kind: ObjectKind) {
        self.report.on_list(kind);
    }

    fn on_undecodable(&self, kind: ObjectKind) {
        self.report.on_undecodable(kind);
    }

    fn on_healthy(&self, kind: ObjectKind) {
        self.is_failing.store(false, Ordering::Relaxed);
        self.report.on_healthy(kind);
    }

    fn on_failure(&self, kind: ObjectKind, error: &WatchError, retry_in: Duration) {
        self.is_failing.store(true, Ordering::Relaxed);
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.report.on_failure(kind, error, retry_in);
        if error.is_not_served(kind) {
            self.on_response(kind);
            self.has_objects.store(false, Ordering::Relaxed);
            self.finish_first_list();
        }
    }
}
