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
    /// The version of a kind, if it is one of the two.
    fn of(&mut self, kind: ObjectKind) -> Option<&mut u64> {
        match kind {
            ObjectKind::Services => Some(&mut self.services),
            ObjectKind::Addresses => Some(&mut self.addresses),
            _ => None,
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
    /// Moves the cursor to the version of a list. Its newest object may be older than an object that was deleted before it, and
    /// another replica would take that deletion for the end of a claim that is made now.
    ///
    /// If a restore has set the versions back, those of earlier releases cannot be compared with new ones. Each watch notices
    /// that at its own time, so the versions of other kinds stay.
    pub(crate) fn list_ended(&mut self, kind: ObjectKind, version: u64, is_restored: bool) {
        let Some(cursor) = self.cursor.of(kind) else { return };
        *cursor = if is_restored { version } else { version.max(*cursor) };
        if is_restored {
            self.recent.clear();
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_that_notices_a_restore_late_leaves_the_other_kinds_alone() {
        let mut releases = Releases { cursor: Cursor { services: 84, addresses: 83 }, ..Releases::default() };
        for kind in [ObjectKind::Services, ObjectKind::Addresses, ObjectKind::Pools] {
            releases.list_ended(kind, 71, true);
        }
        assert_eq!(releases.cursor, Cursor { services: 71, addresses: 71 });
    }
}
