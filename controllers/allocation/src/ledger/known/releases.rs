//! Recently released values. From them the webhook learns that a claim is over, and which values to avoid.

use std::time::Duration;

use foldhash::HashMap;
use service_allocators::pools::Value;
use service_client::objects::ObjectKind;
use tokio::time::Instant;

/// kube-apiserver's default `--request-timeout`.
pub(crate) const LONGEST_REQUEST: Duration = Duration::from_mins(1);
/// How long kube-apiserver may hold a value with no sign in any watch. It frees a leaked node port on the third run of a repair
/// loop that runs every three minutes.
const UNSETTLED: Duration = Duration::from_mins(10);

/// A resource version of a Service and one of an IPAddress. Only versions of the same kind are compared.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) services: u64,
    pub(crate) addresses: u64,
}

impl Cursor {
    /// Moves to the version of a list. Its newest object may be older than an object that was deleted before it, and another
    /// replica would take that deletion for the end of a claim that is made now.
    pub(crate) fn advance(&mut self, kind: ObjectKind, version: u64) {
        match kind {
            ObjectKind::Services => self.services = self.services.max(version),
            ObjectKind::Addresses => self.addresses = self.addresses.max(version),
            _ => {}
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Releases {
    /// The newest objects or lists seen.
    pub(crate) cursor: Cursor,
    /// The versions of the objects that last released each value, and when that was seen.
    pub(crate) recent: HashMap<Value, (Cursor, Instant)>,
    /// When the last list ended. Earlier releases may have been missed.
    pub(crate) listed: Option<Instant>,
    /// When each value was last claimed or released.
    last_used: HashMap<Value, Instant>,
}

impl Releases {
    /// Resource versions start again from a lower one.
    pub(crate) fn forget_versions(&mut self) {
        self.cursor = Cursor::default();
        self.forget_releases();
    }

    /// The versions of the recorded releases cannot be compared with new ones.
    pub(crate) fn forget_releases(&mut self) {
        self.recent.clear();
    }

    /// For how much longer the API server might still hold a value that looks free.
    pub(crate) fn unsettled_for(&self, value: Value) -> Duration {
        self.last_used.get(&value).map_or(Duration::ZERO, |at| UNSETTLED.saturating_sub(at.elapsed()))
    }

    /// Records that requests in flight may hold these values.
    pub(crate) fn mark_used(&mut self, values: impl IntoIterator<Item = Value>) {
        let now = Instant::now();
        for value in values {
            if self.last_used.len() == self.last_used.capacity() {
                self.last_used.retain(|_, at| now - *at < UNSETTLED);
                self.last_used.reserve(self.last_used.len());
            }
            self.last_used.insert(value, now);
        }
    }

    /// Records a release; the caller fills in the version of the object.
    pub(crate) fn record(&mut self, value: Value) -> &mut Cursor {
        // The release of an address is the deletion of its IPAddress. That of a port shows nowhere.
        if matches!(value, Value::Port(_)) {
            self.mark_used([value]);
        }
        if self.recent.len() == self.recent.capacity() {
            self.recent.retain(|_, (_, at)| at.elapsed() < LONGEST_REQUEST);
            self.recent.reserve(self.recent.len());
        }
        let now = Instant::now();
        let (versions, at) = self.recent.entry(value).or_insert((Cursor::default(), now));
        *at = now;
        versions
    }
}
