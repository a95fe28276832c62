//! Keeps a new leader from overwriting its predecessor's work with older data.
//!
//! A standby's caches are warm, but its API server may lag. Until each watch has reached the resource version that the
//! API server had after the takeover, a reconcile that would write first compares its inputs with consistent reads. If they
//! differ, it waits for the watch. A takeover that finds everything correct reads nothing.

use std::collections::BTreeMap;

use foldhash::HashSet;
use parking_lot::Mutex;
use service_client::objects::ObjectKind;
use service_controllers_runtime::controller::Key;
use service_controllers_runtime::reconcile::WorkItem;
use service_controllers_runtime::startup::Watch;

/// Which caches may be older than what the previous leader knew.
#[derive(Debug, Default)]
pub(crate) struct Takeover(Mutex<Progress>);

#[derive(Debug, Default)]
struct Progress {
    /// Each such watch, and the resource version that it has to reach, once that has been read.
    behind: BTreeMap<ObjectKind, (Watch, Option<u64>)>,
    /// The keys whose inputs were compared, and have had no event from such a watch since.
    confirmed: HashSet<Key>,
}

impl Progress {
    fn refresh(&mut self) {
        self.behind.retain(|_, (watch, target)| target.is_none() || watch.resource_version() < *target);
        if self.behind.is_empty() {
            self.confirmed = HashSet::default();
        }
    }
}

impl Takeover {
    pub(crate) fn begin(&self, watches: &[Watch]) {
        self.0.lock().behind = watches.iter().map(|watch| (watch.kind(), (watch.clone(), None))).collect();
    }

    /// A watch event led to `work`. If the watch is behind, the event may be from the past.
    pub(crate) fn watch_event(&self, kind: ObjectKind, work: &[WorkItem]) {
        let progress = &mut *self.0.lock();
        progress.refresh();
        if progress.behind.contains_key(&kind) {
            for item in work {
                progress.confirmed.remove(&item.key);
            }
        }
    }

    /// The API server was restored, so its resource versions start lower.
    pub(crate) fn restored(&self, kind: ObjectKind) {
        if let Some((_, target)) = self.0.lock().behind.get_mut(&kind) {
            *target = None;
        }
    }

    /// The kinds whose current resource version has to be read.
    pub(crate) fn kinds_without_target(&self) -> Vec<ObjectKind> {
        self.0
            .lock()
            .behind
            .iter()
            .filter(|(_, (_, target))| target.is_none())
            .map(|(kind, _)| *kind)
            .collect()
    }

    pub(crate) fn set_target(&self, kind: ObjectKind, version: u64) {
        if let Some((_, target)) = self.0.lock().behind.get_mut(&kind) {
            target.get_or_insert(version);
        }
    }

    /// Returns the kinds to compare. The key counts as confirmed from now on, so that an event during the reads revokes it.
    pub(crate) fn begin_confirmation(&self, key: &Key) -> Vec<ObjectKind> {
        let progress = &mut *self.0.lock();
        progress.confirmed.insert(key.clone());
        progress.refresh();
        progress.behind.keys().copied().collect()
    }

    pub(crate) fn revoke(&self, key: &Key) {
        self.0.lock().confirmed.remove(key);
    }

    /// Whether the inputs of a key have to be compared before it is written.
    pub(crate) fn is_unconfirmed(&self, key: &Key) -> bool {
        let progress = &mut *self.0.lock();
        progress.refresh();
        !progress.behind.is_empty() && !progress.confirmed.contains(key)
    }
}
