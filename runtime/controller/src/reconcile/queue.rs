//! The work queue of a controller. kube's `Controller` runs the timers and the tasks, and this queue decides what runs when. It merges
//! events, debounces, limits concurrency, times retries, and adds priorities, fairness between namespaces and reconciles of deleted objects.
//!
//! kube does not pass the reason for a trigger to the reconciler. So [`WorkQueue::track`] and [`WorkQueue::mapper`] record the urgency and
//! the event of each key in the `Schedule`, before they hand the key to kube.

use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc;
use futures::{Stream, TryStreamExt as _, stream};
use k8s_openapi::api::core::v1::Service;
use kube::core::{ObjectMeta, PartialObjectMeta};
use kube::runtime::reflector::store::Writer;
use kube::runtime::reflector::{ObjectRef, Store};
use kube::runtime::watcher::{Error as WatchError, Event};
use parking_lot::Mutex;
use service_client::watch::cache::ObjectName;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::changes::{Change, Changes};
use super::schedule::{Schedule, WorkItem};
use crate::controller::ControllerId;

/// The object that kube's `Controller` reconciles. It has only a name, and its type is `Service` for keys of every kind.
///
/// The `Controller` reconciles only objects that are in its store. The store holds a placeholder for each pending key instead of the real
/// objects, so that a deleted object can still be reconciled.
pub type Placeholder = PartialObjectMeta<Service>;

/// The keys of one controller that need a reconcile. The queue ignores keys while the controller is not running, for example on a standby
/// replica.
#[derive(Debug)]
pub struct WorkQueue {
    pub(crate) controller: ControllerId,
    state: Mutex<State>,
    enqueued: Notify,
}

#[derive(Debug)]
struct State {
    schedule: Schedule,
    store: Writer<Placeholder>,
    /// Wakes keys for other reasons than a watch event, such as a free permit. It is `None` until the controller starts.
    wakeups: Option<mpsc::UnboundedSender<ObjectRef<Placeholder>>>,
}

impl WorkQueue {
    /// A queue that reconciles up to `concurrency` keys at a time. If a pod change triggers a reconcile, it is delayed by `batch`.
    pub(crate) fn new(controller: ControllerId, concurrency: usize, batch: Duration) -> Self {
        let mut store = Writer::default();
        store.apply_watcher_event(&Event::InitDone);
        let state = Mutex::new(State { schedule: Schedule::new(concurrency, batch), store, wakeups: None });
        Self { controller, state, enqueued: Notify::new() }
    }

    /// The store for `Controller::for_stream`.
    pub fn store(&self) -> Store<Placeholder> {
        self.state.lock().store.as_reader()
    }

    /// The stream for `Controller::for_stream`. `map` returns the work for a change of the reconciled kind, and may read `cache`.
    pub fn track<C: Send + Sync + 'static, T: 'static, K: Into<ObjectName> + 'static>(
        self: &Arc<Self>,
        changes: Changes<T>,
        cache: &Arc<C>,
        map: fn(&C, T) -> Vec<WorkItem<K>>,
    ) -> impl Stream<Item = Result<Placeholder, WatchError>> + use<C, T, K> {
        let (queue, cache) = (Arc::clone(self), Arc::clone(cache));
        let objects = move |change: Change<T>| {
            let woken = queue.schedule(map(&cache, change.record));
            stream::iter(woken.into_iter().map(|key| Ok(placeholder(key.namespace, key.name))))
        };
        changes.map_ok(objects).try_flatten()
    }

    /// The mapper for `Controller::watches_stream`. `map` returns the work for a change of a related object, and may read `cache`.
    pub fn mapper<C: Send + Sync + 'static, T: 'static, K: Into<ObjectName> + 'static>(
        self: &Arc<Self>,
        cache: &Arc<C>,
        map: fn(&C, T) -> Vec<WorkItem<K>>,
    ) -> impl Fn(Change<T>) -> Vec<ObjectRef<Placeholder>> + use<C, T, K> {
        let (queue, cache) = (Arc::clone(self), Arc::clone(cache));
        move |change| queue.schedule(map(&cache, change.record))
    }

    /// Adds work to the schedule, and returns the keys that kube has to wake for it.
    fn schedule(&self, work: Vec<WorkItem<impl Into<ObjectName>>>) -> Vec<ObjectRef<Placeholder>> {
        let woken = {
            let (state, now) = (&mut *self.state.lock(), Instant::now());
            for item in work {
                state.schedule.enqueue(item, now);
            }
            state.take_woken()
        };
        self.enqueued.notify_waiters();
        woken
    }

    /// Requests a reconcile that no watch event triggers.
    pub fn enqueue(&self, item: WorkItem<impl Into<ObjectName>>) {
        if self.state.lock().wakeups.is_some() {
            self.update(|schedule, now| schedule.enqueue(item, now));
            self.enqueued.notify_waiters();
        }
    }

    /// Requests several reconciles.
    pub fn enqueue_all(&self, work: Vec<WorkItem<impl Into<ObjectName>>>) {
        for item in work {
            self.enqueue(item);
        }
    }

    /// Waits until a key has had an event since its last reconcile began.
    pub(super) async fn wait_for_event(&self, key: &ObjectName) {
        loop {
            let enqueued = self.enqueued.notified();
            if self.state.lock().schedule.has_events(key) {
                return;
            }
            enqueued.await;
        }
    }

    /// The number of keys that are due and not running, and the total number of enqueues.
    #[must_use]
    pub(crate) fn depth(&self) -> (usize, u64) {
        let schedule = &self.state.lock().schedule;
        (schedule.depth(Instant::now()), schedule.added)
    }

    /// The keys that have been waiting for a reconcile since `time` or earlier. A key waits from when it is enqueued or its retry is due.
    #[must_use]
    pub fn waiting(&self, time: Instant) -> Vec<ObjectName> {
        self.state.lock().schedule.waiting(time)
    }

    /// Ends the backoffs that began because the API server was unreachable or rejected the credentials.
    pub(crate) fn end_outage_backoffs(&self) {
        self.update(Schedule::end_outage_backoffs);
    }

    /// Starts to accept keys. Returns the stream for `Controller::reconcile_on`.
    pub(super) fn open(&self) -> mpsc::UnboundedReceiver<ObjectRef<Placeholder>> {
        let (sender, receiver) = mpsc::unbounded();
        self.state.lock().wakeups = Some(sender);
        receiver
    }

    /// Applies `change` to the schedule, and wakes the keys that the schedule then asks for.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Schedule, Instant) -> T) -> T {
        let state = &mut *self.state.lock();
        let result = change(&mut state.schedule, Instant::now());
        state.wake();
        result
    }

    /// Ends the reconcile of a key. Returns the time until the key is due again.
    pub(super) fn finish(&self, key: &ObjectName) -> Option<Duration> {
        let state = &mut *self.state.lock();
        let requeue_after = state.schedule.finish(key, Instant::now());
        if requeue_after.is_none() {
            state.store.apply_watcher_event(&Event::Delete(placeholder_of(key)));
        }
        state.wake();
        requeue_after
    }
}

impl State {
    /// Puts the keys that the schedule wants woken into the store, and returns them.
    fn take_woken(&mut self) -> Vec<ObjectRef<Placeholder>> {
        let store = |key| {
            let object = placeholder_of(&key);
            let reference = ObjectRef::from_obj(&object);
            self.store.apply_watcher_event(&Event::Apply(object));
            reference
        };
        self.schedule.wakeups.drain(..).map(store).collect()
    }

    fn wake(&mut self) {
        let woken = self.take_woken();
        let Some(wakeups) = &self.wakeups else { return };
        for key in woken {
            // This fails only after the controller has stopped.
            let _ = wakeups.unbounded_send(key);
        }
    }
}

fn placeholder_of(key: &ObjectName) -> Placeholder {
    placeholder(Some(key.namespace.to_string()), key.name.to_string())
}

fn placeholder(namespace: Option<String>, name: String) -> Placeholder {
    let metadata = ObjectMeta { namespace, name: Some(name), ..ObjectMeta::default() };
    Placeholder { metadata, ..Placeholder::default() }
}

/// The mapper for a change of the reconciled object itself.
pub fn itself<C>(
    _: &C,
    (name, event): (ObjectName, crate::report::trigger::Event),
) -> Vec<WorkItem<ObjectName>> {
    vec![WorkItem::now(name, event)]
}
