//! The work queue of a controller. It guards the `Schedule` with a mutex, and feeds keys to kube's `Controller`.

use std::time::Duration;

use futures::channel::mpsc;
use k8s_openapi::api::core::v1::Service;
use kube::core::{ObjectMeta, PartialObjectMeta};
use kube::runtime::reflector::{self, ObjectRef, Store, store::Writer};
use kube::runtime::watcher::Event;
use parking_lot::Mutex;
use service_client::watch::cache::ObjectName;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::schedule::{Schedule, WorkItem};
use crate::controller::Controller;

/// A placeholder object that represents a key in the store of kube's `Controller`. Its type is `Service` for keys of every kind.
///
/// The `Controller` reconciles only objects that are in its store. The store holds a placeholder for each pending key instead of the real
/// objects, so that a deleted object can still be reconciled.
pub(super) type StoredKey = PartialObjectMeta<Service>;

/// The keys of one controller that need a reconcile. The queue ignores keys while the controller is not running, for example on a standby
/// replica.
#[derive(Debug)]
pub struct WorkQueue {
    pub(crate) controller: Controller,
    state: Mutex<(Schedule, Option<Input>)>,
    enqueued: Notify,
}

/// The input of a running `Controller`.
#[derive(Debug)]
struct Input {
    store: Writer<StoredKey>,
    triggers: mpsc::UnboundedSender<ObjectRef<StoredKey>>,
}

impl WorkQueue {
    /// A queue that reconciles up to `concurrency` keys at a time. If a pod change triggers a reconcile, it is delayed by `batch`.
    pub(crate) fn new(controller: Controller, concurrency: usize, batch: Duration) -> Self {
        let state = Mutex::new((Schedule::new(concurrency, batch), None));
        Self { controller, state, enqueued: Notify::new() }
    }

    /// Requests a reconcile.
    pub fn enqueue(&self, item: WorkItem<impl Into<ObjectName>>) {
        if self.state.lock().1.is_some() {
            self.update(|schedule, now| schedule.enqueue(item, now));
            self.enqueued.notify_waiters();
        }
    }

    /// Waits until a key has had an event since its last reconcile began.
    pub(super) async fn wait_for_event(&self, key: &ObjectName) {
        loop {
            let enqueued = self.enqueued.notified();
            if self.state.lock().0.has_events(key) {
                return;
            }
            enqueued.await;
        }
    }

    /// The number of keys that are due and not running, and the total number of enqueues.
    #[must_use]
    pub(crate) fn depth(&self) -> (usize, u64) {
        let (schedule, _) = &*self.state.lock();
        (schedule.depth(Instant::now()), schedule.added)
    }

    /// The keys that have been waiting for a reconcile since `time` or earlier. A key waits from when it is enqueued or its retry is due.
    #[must_use]
    pub fn waiting(&self, time: Instant) -> Vec<ObjectName> {
        self.state.lock().0.waiting(time)
    }

    /// Ends the backoffs that began because the API server was unreachable or rejected the credentials.
    pub(crate) fn end_outage_backoffs(&self) {
        self.update(Schedule::end_outage_backoffs);
    }

    /// Starts to accept keys. Returns the store and the triggers for kube's `Controller`.
    pub(super) fn open(&self) -> (Store<StoredKey>, mpsc::UnboundedReceiver<ObjectRef<StoredKey>>) {
        let ((reader, mut store), (triggers, receiver)) = (reflector::store(), mpsc::unbounded());
        store.apply_watcher_event(&Event::InitDone);
        self.state.lock().1 = Some(Input { store, triggers });
        (reader, receiver)
    }

    /// Applies `change` to the schedule, and wakes the keys that the schedule then lists in `wakeups`.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Schedule, Instant) -> T) -> T {
        let (schedule, input) = &mut *self.state.lock();
        let result = change(schedule, Instant::now());
        if let Some(input) = input {
            for key in schedule.wakeups.drain(..) {
                input.wake(&key);
            }
        }
        result
    }

    /// Ends the reconcile of a key. Returns the time until the key is due again.
    pub(super) fn finish(&self, key: &ObjectName) -> Option<Duration> {
        let (schedule, input) = &mut *self.state.lock();
        let (requeue_after, input) = (schedule.finish(key, Instant::now()), input.as_mut()?);
        if requeue_after.is_none() {
            input.store.apply_watcher_event(&Event::Delete(stored_key(key)));
        }
        for key in schedule.wakeups.drain(..) {
            input.wake(&key);
        }
        requeue_after
    }
}

impl Input {
    fn wake(&mut self, key: &ObjectName) {
        let stored = stored_key(key);
        let reference = ObjectRef::from_obj(&stored);
        self.store.apply_watcher_event(&Event::Apply(stored));
        // This fails only after the controller has stopped.
        let _ = self.triggers.unbounded_send(reference);
    }
}

fn stored_key(key: &ObjectName) -> StoredKey {
    let (namespace, name) = (Some(key.namespace.to_string()), Some(key.name.to_string()));
    StoredKey { metadata: ObjectMeta { namespace, name, ..ObjectMeta::default() }, ..StoredKey::default() }
}

/// The key that kube's `Controller` woke.
pub(super) fn name_of(stored: &StoredKey) -> ObjectName {
    ObjectName::of(&stored.metadata)
}
