//! Runs one reconcile at a time, and serves its requests from the simulated API server (`Sim`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::oneshot::{self, Sender};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::{Mutex, MutexGuard};
use service_client::api::{RequestError, RequestResult, Write};
use service_client::objects::{EndpointsWire, MetaWire, SliceWire};
use service_client::protobuf::ContentType;
use service_controller::controller::{ControllerId, Key};
use service_controller::reconcile::pacing::Urgency;
use service_controller::reconcile::{Attempt, Feed, Reconciler, WorkItem};
use service_controller::report::metrics::Metrics;
use service_controller::report::reconcile::Listeners;
use service_controller::report::trigger::Event;
use service_controller::report::warnings::Warnings;

use super::server::Sim;
use crate::context::mappers::{service_itself, service_of_slice, services_of_pod};
use crate::context::{Context, Encode, Server};
use crate::endpoints::controller::{EndpointsController, service_of_endpoints};
use crate::endpointslice::controller::{SliceController, services_on_node};
use crate::key_state::repairs::Repairs;
use crate::mirroring::controller::{MirrorController, endpoints_itself};

/// The requests that a controller process has sent, and the work that it has enqueued.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    requests: Mutex<VecDeque<Request>>,
    work: Mutex<Vec<WorkItem>>,
    subscriptions: Mutex<Subscriptions>,
    warnings: Mutex<BTreeMap<Key, Warnings>>,
}

/// The changes that the cache publishes, each mapped to its work.
#[derive(Default)]
struct Subscriptions(Vec<BoxStream<'static, Vec<WorkItem>>>);

impl std::fmt::Debug for Subscriptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Subscriptions")
    }
}

#[derive(Debug)]
enum Request {
    Write(Write, Sender<RequestResult<MetaWire>>),
    Service(Sender<RequestResult<Bytes>>),
    SliceAuthors(Sender<RequestResult<Bytes>>),
    Slices(Sender<RequestResult<Vec<SliceWire>>>),
    Endpoints(Sender<RequestResult<EndpointsWire>>),
}

impl Outbox {
    fn send<T: Send + 'static>(&self, request: impl FnOnce(Sender<T>) -> Request) -> BoxFuture<'_, T> {
        let (sender, response) = oneshot::channel();
        self.requests.lock().push_back(request(sender));
        response.map(Result::unwrap).boxed()
    }

    /// Passes the published changes through their mappers, as kube's `Controller` does, and returns all requested work.
    fn work(&self) -> MutexGuard<'_, Vec<WorkItem>> {
        let mut work = self.work.lock();
        for subscription in &mut self.subscriptions.lock().0 {
            while let Some(items) = subscription.next().now_or_never().flatten() {
                work.extend(items);
            }
        }
        work
    }

    /// Returns the context of a new controller process, which starts as a standby.
    pub(super) fn new_process(self: &Arc<Self>, max_per_slice: usize, max_per_subset: usize) -> Arc<Context> {
        self.work.lock().clear();
        self.subscriptions.lock().0.clear();
        self.warnings.lock().clear();
        let outbox = Arc::clone(self);
        let enqueue = Box::new(move |item| outbox.work.lock().push(item));
        let state = Mutex::default();
        Arc::new(Context { state, api: self.clone(), enqueue, max_per_slice, max_per_subset })
    }
}

impl Server for Outbox {
    fn store<'a>(&'a self, encode: Encode<'a>) -> BoxFuture<'a, RequestResult<MetaWire>> {
        self.send(|sender| Request::Write(encode(ContentType::Json).unwrap(), sender))
    }

    fn get(&self, path: String) -> BoxFuture<'_, RequestResult<Bytes>> {
        if path.contains("/endpointslices?") {
            return self.send(Request::SliceAuthors);
        }
        assert!(path.contains("/services?"), "unexpected read of {path}");
        self.send(Request::Service)
    }

    fn slices_of<'a>(&'a self, _: &'a str, _: &'a str) -> BoxFuture<'a, RequestResult<Vec<SliceWire>>> {
        self.send(Request::Slices)
    }

    fn endpoints<'a>(&'a self, _: &'a str, _: &'a str) -> BoxFuture<'a, RequestResult<EndpointsWire>> {
        self.send(Request::Endpoints)
    }
}

impl Sim {
    /// Starts the three controllers.
    pub(crate) fn start_controllers(&self) {
        let context = || Arc::clone(&self.context);
        for id in [ControllerId::Slices, ControllerId::Endpoints, ControllerId::Mirrors] {
            let feeds = self.context.feeds(id);
            self.subscribe(&feeds.services, service_itself);
            self.subscribe(&feeds.pods, services_of_pod);
            self.subscribe(&feeds.nodes, services_on_node);
            self.subscribe(&feeds.slices, service_of_slice);
            self.subscribe(
                &feeds.endpoints,
                if id == ControllerId::Mirrors { endpoints_itself } else { service_of_endpoints },
            );
        }
        let work = [
            SliceController(context()).start(),
            EndpointsController(context()).start(),
            MirrorController(context()).start(),
        ];
        self.outbox.work().extend(work.concat());
    }

    fn subscribe<T: Clone + std::fmt::Debug + Send + 'static>(
        &self,
        feed: &Feed<T>,
        map: fn(&Context, T) -> Vec<WorkItem>,
    ) {
        let context = Arc::downgrade(&self.context);
        let work =
            feed.subscribe().map(move |change| map(&context.upgrade().unwrap(), change.unwrap().record));
        self.outbox.subscriptions.lock().0.push(work.boxed());
    }

    /// Empties the queues.
    pub(crate) fn take_work(&self) -> Vec<(Key, Urgency)> {
        self.outbox.work().drain(..).map(|item| (item.key, item.urgency)).collect()
    }

    /// Returns one flag per queued item, which is true if the item gives its Service the first ready endpoint.
    pub(crate) fn first_endpoint_flags(&self) -> Vec<bool> {
        self.outbox.work().iter().map(|item| item.is_first_endpoint).collect()
    }

    /// Reconciles until the queues are empty. Returns the number of stored writes.
    pub(crate) fn settle(&mut self) -> usize {
        let before: usize = self.writes.values().sum();
        for _ in 0..500 {
            let keys: BTreeSet<Key> = self.take_work().into_iter().map(|(key, _)| key).collect();
            if keys.is_empty() {
                return self.writes.values().sum::<usize>() - before;
            }
            for key in &keys {
                self.reconcile(key);
            }
        }
        panic!("the queues are still not empty after 500 passes")
    }

    /// Reconciles one of the queued keys, and leaves the others queued.
    pub(crate) fn reconcile_one(&mut self, choice: usize) {
        let keys: BTreeSet<Key> = self.outbox.work().iter().map(|item| item.key.clone()).collect();
        if let Some(key) = keys.iter().cycle().nth(choice) {
            self.outbox.work().retain(|item| item.key != *key);
            self.reconcile(key);
        }
    }

    /// Reconciles a key, and enqueues it again if that fails. If the controller requests a later reconcile, returns the delay.
    pub(crate) fn reconcile(&mut self, key: &Key) -> Option<Duration> {
        thread_local!(static METRICS: Metrics = Metrics::default());
        let attempt = METRICS.with(|metrics| Attempt::new(key.clone(), metrics, &Listeners::default()));
        *attempt.warnings() = self.outbox.warnings.lock().remove(key).unwrap_or_default();
        // No time passes in these tests, so a series of manual edits would be mistaken for a conflicting controller.
        if let Some(state) = self.context.state.lock().keys.get_mut(key) {
            state.repairs = Repairs::default();
        }
        let context = Arc::clone(&self.context);
        let mut reconcile = Box::pin(async {
            match key.controller {
                ControllerId::Slices => SliceController(context).reconcile(&attempt).await,
                ControllerId::Endpoints => EndpointsController(context).reconcile(&attempt).await,
                _ => MirrorController(context).reconcile(&attempt).await,
            }
        });
        let outcome = loop {
            if let Some(outcome) = reconcile.as_mut().now_or_never() {
                break outcome;
            }
            let request = self.outbox.requests.lock().pop_front();
            if let Some(request) = request {
                self.serve(key, request);
            }
        };
        self.events.extend(attempt.take_events());
        attempt.warnings().end_reconcile(outcome.is_ok());
        self.outbox.warnings.lock().insert(key.clone(), std::mem::take(&mut *attempt.warnings()));
        if outcome.is_err() {
            self.outbox.work().push(WorkItem::new(key.clone(), Urgency::Now, Event::Time));
        }
        outcome.ok().flatten()
    }

    fn serve(&mut self, key: &Key, request: Request) {
        match request {
            Request::Write(write, response) => {
                response.send(self.write(&write)).unwrap();
                (self.after_write)(self);
                if let Some(service) = &self.service_to_check_after_writes {
                    let listed: BTreeSet<_> = self.published_endpoints(service).into_iter().collect();
                    assert_eq!(listed.into_iter().collect::<Vec<_>>(), self.expected_endpoints(service));
                }
            }
            Request::Service(response) => {
                let exists = self.services.contains_key(&*key.name);
                let list = if exists { r#"{"items": [{}]}"# } else { r#"{"items": []}"# };
                response.send(Ok(list.into())).unwrap();
            }
            Request::SliceAuthors(response) => {
                let item = |SliceWire { metadata, .. }: &SliceWire| {
                    let is_edited = self.edited_slices.contains(&metadata.name);
                    let manager = if is_edited { "kubectl-edit" } else { "service-controller-manager" };
                    serde_json::json!({"metadata": {"name": metadata.name, "resourceVersion": metadata.resource_version,
                        "managedFields": [{"manager": manager, "fieldsV1": {"f:endpoints": {}}}]}})
                };
                let list =
                    serde_json::json!({"items": self.slices_of(&key.name).map(item).collect::<Vec<_>>()});
                response.send(Ok(list.to_string().into())).unwrap();
            }
            Request::Slices(response) => {
                let found: Vec<SliceWire> = self.slices_of(&key.name).cloned().collect();
                if self.delete_during_read {
                    for slice in &found {
                        self.delete_slice_as_other_client(&slice.metadata.name);
                    }
                }
                response.send(Ok(found)).unwrap();
            }
            Request::Endpoints(response) => {
                let found = self.endpoints.get(&*key.name).cloned();
                if self.delete_during_read && found.is_some() {
                    self.delete_endpoints_as_other_client(&key.name);
                }
                response.send(found.ok_or_else(|| RequestError::NotFound(key.name.to_string()))).unwrap();
            }
        }
    }
}
