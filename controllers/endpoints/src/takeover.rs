//! Tracks which caches may be older than the stored slices, so that a controller does not overwrite those with older data.
//!
//! A standby's caches are warm, but its API server may lag. After a restore, the kinds are relisted one by one. So after a
//! takeover, and for interrupted watches after a relist, a cache is distrusted until its watch reaches the API server's resource
//! version. Meanwhile a reconcile that would write first confirms its inputs (`confirm.rs`). A controller that finds everything
//! correct reads nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use service_client::objects::ObjectKind;
use service_controllers_runtime::controller::Key;
use service_controllers_runtime::reconcile::WorkItem;
use service_controllers_runtime::startup::Watch;
use tokio::time::Instant;

/// After a failed confirmation, the writes that can do without one do not try again for this long.
const RETRY_UNREADABLE: Duration = Duration::from_secs(5);
/// When confirmations have failed for this long, every write goes ahead with the cache, as upstream's always do.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

/// Which caches may not match the API server.
#[derive(Debug, Default)]
pub(crate) struct Takeover {
    progress: Mutex<Progress>,
    /// Held while all objects of a kind are compared, so that other reconciles wait for the result.
    pub(crate) comparing: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Progress {
    watches: Vec<Watch>,
    behind: BTreeMap<ObjectKind, Behind>,
    has_requested_pods: bool,
}

/// A cache that is not trusted.
#[derive(Debug)]
struct Behind {
    watch: Watch,
    /// Its resource version at the start, unless it has listed since. One above `target` is from before a restore.
    began_at: Option<u64>,
    /// The API server's resource version, once a confirmation has read it.
    target: Option<u64>,
    /// Whether the kind's own list began the distrust. The end of that list ends it.
    is_relisting: bool,
    /// The result of comparing all objects.
    all: Comparison,
    /// Whether a key's inputs are confirmed. This takes precedence over `all`.
    keys: HashMap<Key, bool>,
    /// How many objects the confirmations of single keys have made the API server read.
    cost: usize,
    /// When the first of the current series of failed confirmations began, and when the last one ended.
    unreadable: Option<(Instant, Instant)>,
    /// The watch's resource version when a list last differed from the cache, and when that first happened at this version.
    differs: Option<(Option<u64>, Instant)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Unconfirmed,
    Running,
    Confirmed,
}

impl Behind {
    fn is_confirmed(&self, key: &Key) -> bool {
        self.keys.get(key).copied().unwrap_or(self.all == Comparison::Confirmed)
    }
}

impl Progress {
    fn refresh(&mut self) {
        self.behind.retain(|_, Behind { watch, began_at, target, .. }| {
            target.is_none() || watch.resource_version() < *target || began_at > target
        });
    }

    fn distrust(&mut self, is_suspect: impl Fn(&Watch) -> bool) {
        for watch in self.watches.iter().filter(|watch| is_suspect(watch)) {
            let behind = Behind {
                watch: watch.clone(),
                began_at: watch.resource_version(),
                target: None,
                is_relisting: false,
                all: Comparison::Unconfirmed,
                keys: HashMap::default(),
                cost: 0,
                unreadable: self.behind.get(&watch.kind()).and_then(|before| before.unreadable),
                differs: None,
            };
            self.behind.insert(watch.kind(), behind);
        }
    }
}

impl Takeover {
    /// Changes the state of a kind, if its cache is distrusted.
    fn with<T>(&self, kind: ObjectKind, change: impl FnOnce(&mut Behind) -> T) -> Option<T> {
        let progress = &mut *self.progress.lock();
        progress.refresh();
        progress.behind.get_mut(&kind).map(change)
    }

    pub(crate) fn add_watch(&self, watch: Watch) {
        self.progress.lock().watches.push(watch);
    }

    /// Distrusts every cache.
    pub(crate) fn begin(&self) {
        self.progress.lock().distrust(|_| true);
    }

    /// A list is about to be requested.
    pub(crate) fn list_requested(&self, kind: ObjectKind) {
        self.progress.lock().has_requested_pods |= kind == ObjectKind::Pods;
    }

    /// The first page of a list has arrived. A list that fails distrusts nothing, because it shows nothing new.
    pub(crate) fn list_arrived(&self, kind: ObjectKind, is_relist: bool) {
        let progress = &mut *self.progress.lock();
        if is_relist {
            progress.distrust(|watch| watch.has_objects() && !watch.is_steady());
            if let Some(behind) = progress.behind.get_mut(&kind) {
                behind.is_relisting = true;
            }
        } else if progress.has_requested_pods && matches!(kind, ObjectKind::Slices | ObjectKind::Endpoints) {
            progress.distrust(|watch| watch.kind() == ObjectKind::Pods);
        }
    }

    /// A list has replaced the cache of a kind.
    pub(crate) fn listed(&self, kind: ObjectKind) {
        let caches = &mut self.progress.lock().behind;
        if let Some(behind) = caches.get_mut(&kind) {
            behind.began_at = None;
            if behind.is_relisting {
                caches.remove(&kind);
            }
        }
    }

    /// A watch event led to `work`. If the watch is behind, the event may be from the past.
    pub(crate) fn watch_event(&self, kind: ObjectKind, work: &[WorkItem]) {
        self.with(kind, |behind| behind.keys.extend(work.iter().map(|item| (item.key.clone(), false))));
    }

    /// Whether a key's objects of this kind have to be compared before it is written.
    pub(crate) fn is_unconfirmed(&self, kind: ObjectKind, key: &Key) -> bool {
        self.with(kind, |behind| !behind.is_confirmed(key)).unwrap_or(false)
    }

    /// Accounts for a confirmation of one key. Returns true, and begins a comparison of all objects, once that is cheaper.
    pub(crate) fn prefers_all(&self, kind: ObjectKind, cost_of_key: usize, cost_of_all: usize) -> bool {
        let decide = |behind: &mut Behind| {
            behind.cost += cost_of_key;
            let prefers_all = behind.cost >= cost_of_all;
            if prefers_all {
                behind.cost = 0;
                behind.all = Comparison::Running;
                behind.keys = HashMap::default();
            }
            prefers_all
        };
        self.with(kind, decide).unwrap_or(false)
    }

    /// All objects of a kind matched the cache.
    pub(crate) fn confirm_all(&self, kind: ObjectKind) {
        self.with(kind, |behind| {
            if behind.all == Comparison::Running {
                behind.all = Comparison::Confirmed;
            }
        });
    }

    /// Marks a key. It is marked as confirmed before its objects are read, so that an event during the read revokes that.
    pub(crate) fn mark(&self, kind: ObjectKind, key: &Key, is_confirmed: bool) {
        self.with(kind, |behind| behind.keys.insert(key.clone(), is_confirmed));
    }

    /// A consistent list had this resource version.
    pub(crate) fn was_read(&self, kind: ObjectKind, version: u64) {
        self.with(kind, |behind| behind.unreadable = None);
        // Nodes are read only if one is missing. They take the version of another kind, which is the same revision of etcd.
        for kind in [kind, ObjectKind::Nodes] {
            self.with(kind, |behind| *behind.target.get_or_insert(version));
        }
    }

    /// A consistent list differed from the cache. If the watch stays silent all the same, the kind is relisted: its API server
    /// may be stuck, or a restore may have reused the resource versions of the missing changes.
    pub(crate) fn differed(&self, kind: ObjectKind) {
        self.with(kind, |behind| {
            let version = behind.watch.resource_version();
            match behind.differs {
                Some((at, since)) if at == version && since.elapsed() < PATIENCE => {}
                Some((at, _)) if at == version => {
                    behind.differs = None;
                    behind.watch.relist();
                }
                _ => behind.differs = Some((version, Instant::now())),
            }
        });
    }

    /// A confirmation that began at `began` failed.
    pub(crate) fn was_unreadable(&self, kind: ObjectKind, began: Instant) {
        self.with(kind, |behind| {
            let first = behind.unreadable.map_or(began, |(first, _)| first);
            behind.unreadable = Some((first, Instant::now()));
        });
    }

    /// Whether a confirmation of this kind has failed just now.
    pub(crate) fn is_unreadable(&self, kind: ObjectKind) -> bool {
        let failures = self.with(kind, |behind| behind.unreadable).flatten();
        failures.is_some_and(|(_, last)| last.elapsed() < RETRY_UNREADABLE)
    }

    /// Whether confirmations of this kind have failed for longer than a write should wait.
    pub(crate) fn is_out_of_patience(&self, kind: ObjectKind) -> bool {
        let failures = self.with(kind, |behind| behind.unreadable).flatten();
        failures.is_some_and(|(first, last)| last - first >= PATIENCE)
    }

    /// Whether the cache of a kind is trusted, or its watch has since delivered something that is newer than `version`.
    pub(crate) fn is_newer_than(&self, kind: ObjectKind, version: u64) -> bool {
        let has_passed =
            |behind: &mut Behind| behind.watch.resource_version() > behind.began_at.max(Some(version));
        self.with(kind, has_passed).unwrap_or(true)
    }
}
