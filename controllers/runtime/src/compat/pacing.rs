//! Pacing for the keys of several controllers at once.

use std::time::Duration;

use foldhash::HashMap;
use tokio::time::Instant;

use crate::controller::{Controller, Key};
use crate::reconcile::pacing::{Urgency, WriteHistory};

/// The recent writes of all keys.
#[derive(Debug, Default)]
pub struct Pacing(HashMap<Controller, WriteHistory>);

impl Pacing {
    /// When a key that is enqueued now is due.
    #[must_use]
    pub fn due(&self, key: &Key, urgency: Urgency, now: Instant) -> Instant {
        self.0.get(&key.controller).map_or(now, |history| history.due(&key.clone().into(), urgency, now))
    }

    /// A time, or the end of the key's delay if that is later.
    #[must_use]
    pub fn rested(&self, key: &Key, at: Instant) -> Instant {
        self.0.get(&key.controller).map_or(at, |history| history.defer_past_pause(&key.clone().into(), at))
    }

    /// Records writes of a key.
    pub fn wrote(&mut self, key: &Key, writes: usize, now: Instant) {
        self.0.entry(key.controller).or_default().record_writes(&key.clone().into(), writes, now);
    }

    /// Delays a key.
    pub fn rest(&mut self, key: &Key, rest: Duration, now: Instant) {
        self.0.entry(key.controller).or_default().pause(&key.clone().into(), rest, now);
    }
}
