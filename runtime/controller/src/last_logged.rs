//! Limits how often a message is logged.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Rate-limits a log message by remembering when it was last logged.
#[derive(Clone, Debug, Default)]
pub struct LastLogged(Arc<Mutex<Option<Instant>>>);

impl LastLogged {
    /// Whether the message is due, because it was not logged within the last `interval`. A due message is recorded as logged now.
    #[must_use]
    pub fn is_due(&self, interval: Duration) -> bool {
        let mut last = self.0.lock();
        let is_due = last.is_none_or(|last| last.elapsed() >= interval);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}
