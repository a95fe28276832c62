//! Shares the current term of the leader election with all writers, so that they can check whether this process may write.
//!
//! This module tracks the end of the term with a clock that keeps running while the process is stopped (SIGSTOP) and while the machine is
//! suspended. It never contacts the API server. The leader election calls [`Leadership::begin`] and [`Leadership::end`], and writers
//! call [`Leadership::check`] before each write.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// This process is not the leader. Another process may be, so nothing is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this process does not hold the lease")]
pub struct NotLeading;

/// A point in time whose age includes the time that the machine spent suspended.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// The reading of the monotonic clock, which stops during a suspend.
    awake: Instant,
    /// How long the machine had been suspended since boot.
    suspended: Duration,
}

impl Moment {
    /// The current time.
    pub fn now() -> Self {
        Self { awake: Instant::now(), suspended: total_suspended_time() }
    }

    /// Returns the time since this moment, including the time that the machine spent suspended.
    pub fn elapsed(self) -> Duration {
        self.awake.elapsed() + total_suspended_time().saturating_sub(self.suspended)
    }
}

/// Returns how long the machine has been suspended since boot. `Instant` uses `CLOCK_MONOTONIC`, which stops during a suspend.
#[cfg(target_os = "linux")]
fn total_suspended_time() -> Duration {
    use rustix::time::{ClockId, clock_gettime};
    let read = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
    let awake = read(ClockId::Monotonic);
    // Truncate to milliseconds, to discard the time that passes between reading the two clocks.
    let difference = read(ClockId::Boottime).saturating_sub(awake);
    Duration::from_millis(u64::try_from(difference.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(not(target_os = "linux"))]
fn total_suspended_time() -> Duration {
    Duration::ZERO
}

/// A leadership term. It is measured from the moment at which this process sent the request to acquire or renew the Lease.
#[derive(Clone, Copy, Debug)]
struct Term {
    started_at: Moment,
    length: Duration,
}

impl Term {
    fn remaining(self) -> Duration {
        self.length.saturating_sub(self.started_at.elapsed())
    }
}

/// Whether this process is the leader. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Leadership(Option<Arc<Election>>);

#[derive(Debug, Default)]
struct Election {
    term: watch::Sender<Option<Term>>,
}

impl Leadership {
    /// Creates the state of a process without leader election, which is always the leader.
    #[must_use]
    pub fn without_election() -> Self {
        Self(None)
    }

    /// Creates the state of a process that is not the leader yet.
    #[must_use]
    pub fn follower() -> Self {
        Self(Some(Arc::default()))
    }

    /// Whether a write may be sent now.
    ///
    /// # Errors
    /// Fails if the Lease is not held or its term has expired, even if the election has not noticed that yet.
    pub fn check(&self) -> Result<(), NotLeading> {
        if self.left().is_some_and(|remaining| remaining.is_zero()) { Err(NotLeading) } else { Ok(()) }
    }

    /// Returns the remaining time of the term, or `None` without leader election.
    pub(crate) fn left(&self) -> Option<Duration> {
        let term = *self.0.as_ref()?.term.borrow();
        Some(term.map_or(Duration::ZERO, Term::remaining))
    }

    /// Waits until this process is no longer the leader, because the Lease was lost or released, or its term expired.
    pub async fn lost(&self) {
        let Some(election) = &self.0 else { return std::future::pending().await };
        let mut terms = election.term.subscribe();
        loop {
            let remaining = terms.borrow_and_update().map_or(Duration::ZERO, Term::remaining);
            if remaining.is_zero() {
                return;
            }
            // The result is not needed, because the next iteration reads the term again.
            let _ = timeout(remaining, terms.changed()).await;
        }
    }

    /// Begins a term after the Lease was acquired or renewed. The Lease is valid for at least `length` from `sent`, the time at which the
    /// request was sent.
    pub fn begin(&self, sent: Moment, length: Duration) {
        if let Some(Election { term }) = self.0.as_deref() {
            term.send_replace(Some(Term { started_at: sent, length }));
        }
    }

    /// Ends the term, because another process holds the Lease or is about to.
    pub fn end(&self) {
        if let Some(Election { term }) = self.0.as_deref() {
            term.send_replace(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use tokio::time::sleep;

    use super::*;

    const TERM: Duration = Duration::from_secs(10);

    #[tokio::test(start_paused = true)]
    async fn a_term_is_measured_from_when_the_lease_request_was_sent() {
        let leadership = Leadership::follower();
        assert_eq!(leadership.check(), Err(NotLeading));
        let sent = Moment::now();
        tokio::time::advance(Duration::from_secs(4)).await;
        leadership.begin(sent, TERM);
        assert_eq!(leadership.check(), Ok(()));
        tokio::time::advance(Duration::from_millis(5900)).await;
        assert_eq!(leadership.check(), Ok(()));
        tokio::time::advance(Duration::from_millis(100)).await;
        assert_eq!(leadership.check(), Err(NotLeading), "the term expires without a notification");
        leadership.lost().now_or_never().expect("the term must have ended");
    }

    #[tokio::test(start_paused = true)]
    async fn lost_waits_through_renewals_and_returns_when_the_term_ends() {
        let (leadership, started_at) = (Leadership::follower(), Instant::now());
        leadership.begin(Moment::now(), TERM);
        let holder = leadership.clone();
        let renew_lease = async {
            sleep(Duration::from_secs(7)).await;
            holder.begin(Moment::now(), TERM);
        };
        tokio::join!(renew_lease, leadership.lost());
        assert_eq!(started_at.elapsed(), Duration::from_secs(17));
        leadership.begin(Moment::now(), TERM);
        let end_term = async {
            sleep(Duration::from_secs(1)).await;
            holder.end();
        };
        tokio::join!(end_term, leadership.lost());
        assert_eq!(started_at.elapsed(), Duration::from_secs(18));
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_without_leader_election_is_always_the_leader() {
        let leadership = Leadership::without_election();
        leadership.end();
        tokio::time::advance(Duration::from_hours(1000)).await;
        assert_eq!(leadership.check(), Ok(()));
        assert!(leadership.lost().now_or_never().is_none());
    }
}
