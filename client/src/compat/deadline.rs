//! Enforces the timeouts of all requests with one shared timer.
//!
//! A separate timer for each request would be the earliest timer of the process, and setting the earliest timer costs an iteration of the
//! event loop. Timeouts are accurate to one second. This module owns the timer, and does not know what kind of work it limits.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// The interval at which deadlines are checked.
const GRAIN: Duration = Duration::from_secs(1);

/// The pending deadlines. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Deadlines(Arc<Mutex<Waiting>>);

#[derive(Debug, Default)]
struct Waiting {
    all: BTreeMap<u64, (Instant, Waker)>,
    last: u64,
    /// Whether the task that checks the deadlines is running.
    watched: bool,
}

impl Deadlines {
    /// Returns the output of `work`, or `None` if it times out. The timeout fires up to one second after `limit`.
    pub async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        let deadline = Instant::now() + limit;
        let mut limited = Limited { deadlines: self, number: None };
        let mut work = pin!(work);
        poll_fn(|context| {
            if let Poll::Ready(outcome) = work.as_mut().poll(context) {
                return Poll::Ready(Some(outcome));
            }
            if Instant::now() >= deadline {
                return Poll::Ready(None);
            }
            limited.wait(deadline, context.waker());
            Poll::Pending
        })
        .await
    }

    /// Wakes the tasks whose deadline has passed. Returns whether any deadline is still registered.
    fn look(&self) -> bool {
        let now = Instant::now();
        let mut waiting = self.0.lock();
        for (deadline, waker) in waiting.all.values() {
            if *deadline <= now {
                waker.wake_by_ref();
            }
        }
        waiting.watched = !waiting.all.is_empty();
        waiting.watched
    }

    async fn watch(self) {
        loop {
            sleep(GRAIN).await;
            if !self.look() {
                return;
            }
        }
    }
}

/// The registration of one deadline, which is removed on drop.
struct Limited<'a> {
    deadlines: &'a Deadlines,
    number: Option<u64>,
}

impl Limited<'_> {
    fn wait(&mut self, deadline: Instant, waker: &Waker) {
        let mut waiting = self.deadlines.0.lock();
        let number = *self.number.get_or_insert_with(|| {
            waiting.last += 1;
            waiting.last
        });
        match waiting.all.get_mut(&number) {
            Some((_, known)) => known.clone_from(waker),
            None => {
                waiting.all.insert(number, (deadline, waker.clone()));
            }
        }
        if !std::mem::replace(&mut waiting.watched, true) {
            tokio::spawn(self.deadlines.clone().watch());
        }
    }
}

impl Drop for Limited<'_> {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            self.deadlines.0.lock().all.remove(&number);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_work_times_out_and_is_unregistered() {
        let (deadlines, begun) = (Deadlines::default(), Instant::now());
        let short = deadlines.within(Duration::from_secs(3), pending::<()>());
        let long = async {
            sleep(Duration::from_millis(1500)).await;
            deadlines.within(Duration::from_secs(3), pending::<()>()).await
        };
        let (short, long) = tokio::join!(short, long);
        assert!(short.is_none() && long.is_none());
        assert_eq!(begun.elapsed(), Duration::from_secs(5), "4.5 s, and the rest of that second");
        sleep(GRAIN * 2).await;
        let waiting = deadlines.0.lock();
        assert!(waiting.all.is_empty() && !waiting.watched);
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_finishes_in_time_returns_its_output() {
        let deadlines = Deadlines::default();
        for _ in 0..3 {
            let work = async {
                sleep(Duration::from_millis(2500)).await;
                7
            };
            assert_eq!(deadlines.within(Duration::from_secs(3), work).await, Some(7));
            assert_eq!(deadlines.within(Duration::from_secs(3), async { 8 }).await, Some(8));
        }
    }
}
