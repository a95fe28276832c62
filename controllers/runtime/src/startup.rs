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
use service_client::objects::{Lenient, ObjectKind, Watched};
use service_client::status::request_error_of;
use service_client::watch::guard::{Guard, Observer};
use service_client::watch::outage::Outage;
use service_client::watch::stream::{Followed, Selectors, WatchEvent, follow_with};
use tokio::sync::Notify;
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;

use crate::client::KubeApi;
use crate::controller::{Controller, ControllerId, Key, ObjectName};
use crate::readiness::{Pending, Readiness};
use crate::reconcile::{self, Patcher, Reconciler, Reports, WorkQueue};
use crate::report::cause::Cause;
use crate::report::events::Reporter;
use crate::report::failures::Origin;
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
    queues: Mutex<BTreeMap<ControllerId, Arc<WorkQueue>>>,
}

/// The watch of one kind.
#[derive(Clone)]
pub struct Watch {
    guard: Arc<Guard>,
    status: Arc<WatchStatus>,
}

#[derive(Debug)]
struct WatchStatus {
    resource: &'static str,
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
    pub fn add_queue(
        &mut self,
        controller: impl Into<ControllerId>,
        concurrency: usize,
        batch: Duration,
    ) -> Arc<WorkQueue> {
        let queue = Arc::new(WorkQueue::new(controller.into(), concurrency, batch));
        self.shared.queues.lock().insert(queue.controller, Arc::clone(&queue));
        queue
    }

    /// The work queues of the original controllers. A controller without one is disabled.
    #[must_use]
    pub fn queues(&self) -> BTreeMap<Controller, Arc<WorkQueue>> {
        let queues = self.shared.queues.lock();
        queues.iter().filter_map(|(id, queue)| Some((id.original()?, Arc::clone(queue)))).collect()
    }

    /// Adds one of the original controllers to those that [`run`](Self::run) starts, unless it is disabled.
    pub fn add_controller(&mut self, controller: Controller, reconciler: impl Reconciler) {
        if let Some(queue) = self.queues().remove(&controller) {
            self.add(queue, move |object| Key::new(controller, &object.namespace, &object.name), reconciler);
        }
    }

    /// Adds the reconciler of a queue to those that [`run`](Self::run) starts.
    pub fn add_reconciler(&mut self, queue: Arc<WorkQueue>, reconciler: impl Reconciler<ObjectName>) {
        self.add(queue, ObjectName::clone, reconciler);
    }

    fn add<K: Send + Sync + 'static>(
        &mut self,
        queue: Arc<WorkQueue>,
        key_of: impl Fn(&ObjectName) -> K + Send + Sync + 'static,
        reconciler: impl Reconciler<K>,
    ) {
        let reports = self.shared.reports.clone();
        self.controllers
            .push(Box::new(|stop| reconcile::run(queue, key_of, reconciler, reports, stop).boxed()));
    }

    /// Sends patches while this replica leads.
    #[must_use]
    pub fn patcher(&self) -> Patcher {
        Patcher(self.api().fenced_client())
    }

    /// Declares a watch. The process is not ready before its first list is complete.
    pub fn watch(&mut self, kind: ObjectKind) -> Watch {
        let status = self.watch_status(kind.resource());
        Watch { guard: self.metrics().watches().health().guard(kind, status.clone(), None), status }
    }

    fn watch_status(&mut self, resource: &'static str) -> Arc<WatchStatus> {
        let listed = CancellationToken::new();
        self.first_lists.push(listed.clone());
        Arc::new(WatchStatus {
            resource,
            shared: Arc::clone(&self.shared),
            listed,
            readiness: Mutex::new(Some(self.readiness.wait_for(resource))),
            has_objects: AtomicBool::new(false),
        })
    }

    /// Declares and starts the watch of a kind, whose events `handle` applies to `state`. A custom resource that is not
    /// installed counts as having no objects.
    pub fn follow_kind<K: Watched, S: Send + 'static>(
        &mut self,
        selectors: Selectors,
        state: &Arc<Mutex<S>>,
        handle: fn(&mut S, WatchEvent<Lenient<K>>),
    ) {
        let watch = match K::CUSTOM {
            None => self.watch(K::KIND),
            Some(custom) => {
                let status = self.watch_status(custom.plural);
                Watch { guard: Guard::new(K::KIND, status.clone(), None), status }
            }
        };
        let state = Arc::clone(state);
        self.follow_selected(watch, &[], selectors, move |event| handle(&mut state.lock(), event));
    }

    /// Starts a watch when the first lists of `after` are complete, and passes its events to `handle`.
    pub fn follow<O: Followed>(
        &mut self,
        watch: Watch,
        after: &[Watch],
        handle: impl FnMut(WatchEvent<O>) + Send + 'static,
    ) {
        self.follow_selected(watch, after, Selectors::default(), handle);
    }

    fn follow_selected<O: Followed>(
        &mut self,
        watch: Watch,
        after: &[Watch],
        selectors: Selectors,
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
                WatchEvent::Restored if status.resource == guard.kind().resource() => {
                    reports.metrics.watches().restored(guard.kind());
                    handle(event);
                }
                _ => handle(event),
            };
            // The lab stops together with its controllers and closes their watches, which deserves no warning.
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {}
                () = follow_with(reports.api.client(), guard, outage, &selectors, handle) => {}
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

    fn listed(&self, _: ObjectKind) {
        self.shared.reports.metrics.watches().count_list(self.resource);
    }

    fn works(&self, _: ObjectKind) {
        self.shared.reports.failures.record_success(&Origin::Watch(self.resource));
    }

    fn failed(&self, kind: ObjectKind, error: &WatchError, again: Duration) {
        if error.is_not_served(kind) {
            self.answered(kind);
            self.works(kind);
            self.has_objects.store(false, Ordering::Relaxed);
            return self.finish_first_list();
        }
        let Reports { metrics, failures, .. } = &self.shared.reports;
        metrics.watches().count_error(self.resource);
        // The list that follows a restore reports it, once for all kinds.
        if !matches!(error, WatchError::Back { .. }) {
            let failure = Failure { about: About::default(), cause: &Cause::of_watch(error), why: error };
            failures.record_failure(&Origin::Watch(self.resource), &[failure], Some(again));
        }
    }
}
