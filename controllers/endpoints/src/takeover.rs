//! Keeps a controller from overwriting stored objects with older data.
//!
//! A standby's caches are warm, but its API server may lag. After a restore, the kinds are relisted one by one. So after a
//! takeover or a relist, until each watch has reached the resource version that the API server had then, a reconcile that
//! would write first compares its inputs with consistent reads. If they differ, it waits for the watch. A controller that
//! finds everything correct reads nothing.

use std::collections::BTreeMap;

use foldhash::HashSet;
use parking_lot::Mutex;
use service_client::objects::ObjectKind;
use service_controllers_runtime::controller::Key;
use service_controllers_runtime::reconcile::WorkItem;
use service_controllers_runtime::startup::Watch;

/// Which caches may not match the API server.
#[derive(Debug, Default)]
pub(crate) struct Takeover(Mutex<Progress>);

#[derive(Debug, Default)]
struct Progress {
    watches: Vec<Watch>,
    behind: BTreeMap<ObjectKind, Behind>,
    /// The keys whose inputs were compared, and have had no event from such a watch since.
    confirmed: HashSet<Key>,
}

/// A watch whose cache is not trusted.
#[derive(Debug)]
struct Behind {
    watch: Watch,
    /// Its resource version at the start, unless it has listed since. One above `target` is from before a restore.
    began_at: Option<u64>,
    /// The API server's resource version, once that has been read.
    target: Option<u64>,
}

impl Progress {
    fn refresh(&mut self) {
        self.behind.retain(|_, Behind { watch, began_at, target }| {
            target.is_none() || watch.resource_version() < *target || began_at > target
        });
        if self.behind.is_empty() {
            self.confirmed = HashSet::default();
        }
    }
}

impl Takeover {
    pub(crate) fn add_watch(&self, watch: Watch) {
        self.0.lock().watches.push(watch);
    }

    /// Distrusts every cache.
    pub(crate) fn begin(&self) {
        let progress = &mut *self.0.lock();
        let behind =
            |watch: &Watch| Behind { watch: watch.clone(), began_at: watch.resource_version(), target: None };
        progress.behind = progress.watches.iter().map(|watch| (watch.kind(), behind(watch))).collect();
        progress.confirmed.clear();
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

    /// A list has replaced the cache of a kind.
    pub(crate) fn listed(&self, kind: ObjectKind) {
        if let Some(behind) = self.0.lock().behind.get_mut(&kind) {
            behind.began_at = None;
        }
    }

    /// The kinds whose current resource version has to be read.
    pub(crate) fn kinds_without_target(&self) -> Vec<ObjectKind> {
        self.0
            .lock()
            .behind
            .iter()
            .filter(|(_, behind)| behind.target.is_none())
            .map(|(kind, _)| *kind)
            .collect()
    }

    pub(crate) fn set_target(&self, kind: ObjectKind, version: u64) {
        if let Some(behind) = self.0.lock().behind.get_mut(&kind) {
            behind.target.get_or_insert(version);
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
