//! Shares the current term of the leader election with all writers, so that they can check whether this process may write.
//!
//! This module tracks the end of the term with a clock that keeps running while the process is stopped (SIGSTOP) and while the machine is
//! suspended. It never contacts the API server: `lease` begins and ends terms, and `client` checks the term before each write.

use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request};
use kube::client::Body;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tower::{BoxError, service_fn};

/// This process is not the leader. Another process may be, so nothing is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this process does not hold the lease")]
pub struct NotLeading;

/// A point in time whose age includes the time that the machine spent suspended.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    awake: Instant,
    suspended: Duration,
}

impl Moment {
    /// The current time.
    pub fn now() -> Self {
        Self { awake: Instant::now(), suspended: suspended() }
    }

    /// Returns the time since this moment, including the time that the machine spent suspended.
    pub fn elapsed(self) -> Duration {
        self.awake.elapsed() + suspended().saturating_sub(self.suspended)
    }
}

/// Returns how long the machine has been suspended since boot. `Instant` uses `CLOCK_MONOTONIC`, which stops during a suspend.
#[cfg(target_os = "linux")]
fn suspended() -> Duration {
    use rustix::time::{ClockId, clock_gettime};
    let read = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
    let awake = read(ClockId::Monotonic);
    // Truncate to milliseconds, to discard the time that passes between reading the two clocks.
    let difference = read(ClockId::Boottime).saturating_sub(awake);
    Duration::from_millis(u64::try_from(difference.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(not(target_os = "linux"))]
fn suspended() -> Duration {
    Duration::ZERO
}

/// A leadership term. It starts when the request that acquired or renewed the Lease was sent.
#[derive(Clone, Copy, Debug)]
struct Term {
    begun: Moment,
    length: Duration,
}

impl Term {
    fn left(self) -> Duration {
        self.length.saturating_sub(self.begun.elapsed())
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

    /// Returns a clone of this state if leader election is enabled, and a new follower state otherwise.
    #[must_use]
    pub fn of_an_election(&self) -> Self {
        if self.0.is_some() { self.clone() } else { Self::follower() }
    }

    /// Whether a write may be sent now.
    ///
    /// # Errors
    /// Fails if the Lease is not held or its term has expired, even if the election has not noticed that yet.
    pub fn check(&self) -> Result<(), NotLeading> {
        if self.left().is_some_and(|left| left.is_zero()) { Err(NotLeading) } else { Ok(()) }
    }

    /// Wraps a client so that it sends writes only while this process is the leader, and abandons writes in flight when the term ends. Such
    /// writes fail with [`NotLeading`].
    #[must_use]
    pub fn fence(&self, client: &kube::Client) -> kube::Client {
        if self.0.is_none() {
            return client.clone();
        }
        let (leadership, inner) = (self.clone(), client.clone());
        let service = service_fn(move |request: Request<Body>| {
            let (leadership, inner) = (leadership.clone(), inner.clone());
            async move {
                if request.method() != Method::GET {
                    leadership.check()?;
                }
                let is_read = request.method() == Method::GET;
                let lost = async {
                    if is_read {
                        std::future::pending::<()>().await;
                    }
                    leadership.lost().await;
                };
                tokio::select! {
                    biased;
                    () = lost => Err(NotLeading.into()),
                    response = inner.send(request) => response.map_err(BoxError::from),
                }
            }
        });
        kube::Client::new(service, client.default_namespace())
    }

    /// Returns the remaining time of the term, or `None` without leader election.
    pub fn left(&self) -> Option<Duration> {
        let term = *self.0.as_ref()?.term.borrow();
        Some(term.map_or(Duration::ZERO, Term::left))
    }

    /// Waits until this process leads.
    pub async fn gained(&self) {
        if let Some(election) = &self.0 {
            let mut terms = election.term.subscribe();
            // The sender lives as long as this handle.
            let _ = terms.wait_for(|term| term.is_some_and(|term| !term.left().is_zero())).await;
        }
    }

    /// Waits until this process is no longer the leader, because the Lease was lost or released, or its term expired.
    pub async fn lost(&self) {
        let Some(election) = &self.0 else { return std::future::pending().await };
        let mut terms = election.term.subscribe();
        loop {
            let left = terms.borrow_and_update().map_or(Duration::ZERO, Term::left);
            if left.is_zero() {
                return;
            }
            // Whether the term has changed or run out, the next iteration reads it again.
            let _ = timeout(left, terms.changed()).await;
        }
    }

    /// Begins a term after the Lease was acquired or renewed. The Lease is valid for at least `length` from `sent`, the time at which the
    /// request was sent.
    pub fn begin(&self, sent: Moment, length: Duration) {
        if let Some(Election { term }) = self.0.as_deref() {
            term.send_replace(Some(Term { begun: sent, length }));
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
    async fn a_term_expires_relative_to_the_request_that_began_it() {
        let leadership = Leadership::follower();
        assert_eq!(leadership.check(), Err(NotLeading));
        let sent = Moment::now();
        tokio::time::advance(Duration::from_secs(4)).await;
        leadership.begin(sent, TERM);
        leadership.gained().now_or_never().expect("it leads");
        tokio::time::advance(Duration::from_millis(5900)).await;
        assert_eq!(leadership.check(), Ok(()));
        tokio::time::advance(Duration::from_millis(100)).await;
        assert_eq!(leadership.check(), Err(NotLeading), "the term expires without a notification");
        leadership.lost().now_or_never().expect("it is over");
        assert!(leadership.gained().now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn lost_waits_through_renewals_and_returns_when_the_term_ends() {
        let (leadership, begun) = (Leadership::follower(), Instant::now());
        leadership.begin(Moment::now(), TERM);
        let holder = leadership.clone();
        let renews = async {
            sleep(Duration::from_secs(7)).await;
            holder.begin(Moment::now(), TERM);
        };
        tokio::join!(renews, leadership.lost());
        assert_eq!(begun.elapsed(), Duration::from_secs(17));
        leadership.begin(Moment::now(), TERM);
        let ends = async {
            sleep(Duration::from_secs(1)).await;
            holder.end();
        };
        tokio::join!(ends, leadership.lost());
        assert_eq!(begun.elapsed(), Duration::from_secs(18));
    }

    #[tokio::test(start_paused = true)]
    async fn a_fenced_client_always_reads_but_writes_only_as_the_leader() {
        let server = service_fn(|_: Request<Body>| async {
            Ok::<_, std::convert::Infallible>(http::Response::new(Body::empty()))
        });
        let leadership = Leadership::follower();
        let client = leadership.fence(&kube::Client::new(server, "default"));
        let send = |method| client.send(Request::builder().method(method).body(Body::empty()).unwrap());
        assert!(send(Method::GET).await.is_ok());
        let rejection = send(Method::PATCH).await.unwrap_err();
        assert_eq!(crate::status::request_error_of(&rejection), NotLeading.into());
        leadership.begin(Moment::now(), TERM);
        assert!(send(Method::PATCH).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_without_leader_election_is_always_the_leader() {
        let leadership = Leadership::without_election();
        leadership.gained().await;
        leadership.end();
        tokio::time::advance(Duration::from_hours(1000)).await;
        assert_eq!(leadership.check(), Ok(()));
        assert!(leadership.lost().now_or_never().is_none());
    }
}
