//! Ends backoffs early when an unreachable API server responds again.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// The shortest gap between two responses that counts as an outage. Without this minimum, one client's successes would cancel the backoff
/// of another client whose requests keep failing.
const MIN_OUTAGE_DURATION: Duration = Duration::from_secs(5);

/// For this long after an outage, a 403 is not reported as a missing permission, because a restarted kube-apiserver denies requests until
/// it has loaded the RBAC rules.
pub const SERVER_START: Duration = Duration::from_secs(10);

/// How often an unreachable server is probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Whether the API server responds.
#[derive(Debug, Default)]
pub struct Outage {
    last_response: Mutex<Option<Instant>>,
    recovered: Notify,
    is_unreachable: AtomicBool,
    became_unreachable: Notify,
}

impl Outage {
    /// Records a response. Returns whether the response ends an outage, in which case every [wait](Self::wait) ends too.
    pub fn answered(&self) -> bool {
        self.is_unreachable.store(false, Relaxed);
        let now = Instant::now();
        let ends_outage = self
            .last_response
            .lock()
            .replace(now)
            .is_none_or(|last_response| now.duration_since(last_response) >= MIN_OUTAGE_DURATION);
        if ends_outage {
            self.recovered.notify_waiters();
        }
        ends_outage
    }

    /// Records a request without a response.
    pub(crate) fn unanswered(&self) {
        self.is_unreachable.store(true, Relaxed);
        self.became_unreachable.notify_one();
    }

    /// Ends every wait, because there are new credentials.
    pub fn renewed(&self) {
        self.recovered.notify_waiters();
    }

    /// Probes an unreachable server with `send_probe`, and calls `answered` when it responds. Never returns.
    ///
    /// Backoffs grow during an outage, so without probes they would continue long after the server is back.
    pub async fn probe<F: Future<Output = bool>>(&self, send_probe: impl Fn() -> F, answered: impl Fn()) {
        loop {
            self.became_unreachable.notified().await;
            while self.is_unreachable.load(Relaxed) {
                sleep(PROBE_INTERVAL).await;
                if self.is_unreachable.load(Relaxed)
                    && timeout(PROBE_INTERVAL, send_probe()).await.unwrap_or_default()
                {
                    answered();
                }
            }
        }
    }

    /// Waits for `longest`, or until an outage ends.
    pub(crate) async fn wait(&self, longest: Duration) {
        tokio::select! {
            () = sleep(longest) => {}
            () = self.recovered.notified() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unreachable_server_is_probed_every_two_seconds() {
        let (outage, probes, started_at) = (Outage::default(), AtomicUsize::new(0), Instant::now());
        let send_probe = || {
            // The 30th probe succeeds, one minute into the outage.
            let earlier_probes = probes.fetch_add(1, Relaxed);
            async move { earlier_probes == 29 }
        };
        let waits = async {
            sleep(Duration::from_mins(1)).await;
            assert_eq!(probes.load(Relaxed), 0, "a server that responds is not probed");
            outage.unanswered();
            outage.wait(Duration::from_mins(10)).await;
            assert_eq!(started_at.elapsed(), Duration::from_mins(2));
            sleep(Duration::from_mins(1)).await;
        };
        tokio::select! {
            () = waits => {}
            () = outage.probe(send_probe, || _ = outage.answered()) => {}
        }
        assert_eq!(probes.load(Relaxed), 30);
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_response_after_an_outage_ends_all_waits() {
        let (outage, started_at) = (Outage::default(), Instant::now());
        assert!(outage.answered());
        let responses = async {
            for (after, ends_outage) in [(1, false), (4, false), (5, true), (5, true), (1, false)] {
                sleep(Duration::from_secs(after)).await;
                assert_eq!(outage.answered(), ends_outage, "after {after} s");
            }
        };
        let waits = async {
            outage.wait(Duration::from_mins(1)).await;
            assert_eq!(started_at.elapsed(), Duration::from_secs(10));
            outage.wait(Duration::from_secs(2)).await;
            assert_eq!(started_at.elapsed(), Duration::from_secs(12));
            outage.wait(Duration::from_mins(1)).await;
            assert_eq!(started_at.elapsed(), Duration::from_secs(15));
        };
        tokio::join!(responses, waits);
    }
}
