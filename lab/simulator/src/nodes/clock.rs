//! The clock of a simulated pod, which follows the wall clock but never goes back.
//!
//! A pod's state is a function of the time since its start. If that time shrank because the wall clock was set back, a starting pod would
//! be delayed by the size of the clock change, and a running pod would become pending again.

use jiff::Timestamp;
use tokio::time::Instant;

/// The last reading of one pod's clock, and the instant at which it was taken.
pub(super) struct Clock {
    time: Timestamp,
    read_at: Instant,
}

impl Clock {
    pub(super) fn starting_at(time: Timestamp) -> Self {
        Self { time, read_at: Instant::now() }
    }

    /// Returns `wall_time`, unless the wall clock was set back. In that case the pod's time continues from its last reading.
    pub(super) fn read(&mut self, wall_time: Timestamp) -> Timestamp {
        let read_at = Instant::now();
        let continued = self.time.saturating_add(read_at - self.read_at).unwrap_or(wall_time);
        *self = Self { time: continued.max(wall_time), read_at };
        self.time
    }

    /// Returns the instant at which the pod's clock will reach `time`. A forward jump of the wall clock can make that happen sooner.
    pub(super) fn instant_of(&self, time: Timestamp) -> Option<Instant> {
        self.read_at.checked_add(time.duration_since(self.time).try_into().unwrap_or_default())
    }
}
