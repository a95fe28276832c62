//! Shares a report about the whole cluster between all viewers, and limits how often it is computed.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::rejection::Rejection;

/// The pause after a report is this many times as long as the report took, so that a large cluster is reported less often.
const PAUSE_FACTOR: u32 = 10;
/// A report is not reused after this time, because reservations and cool-downs expire without a change of any object.
const MAX_AGE: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct Computed {
    started: Instant,
    next_allowed: Instant,
    version: Option<u64>,
    report: Result<Bytes, Rejection>,
}

#[derive(Debug)]
pub(crate) struct SharedReport {
    min_pause: Duration,
    last: Mutex<Option<Computed>>,
}

impl SharedReport {
    pub(crate) fn new(min_pause: Duration) -> Self {
        Self { min_pause, last: Mutex::default() }
    }

    /// Returns a report that was started during this call, or a recent one for the same `version` of its input, if that is known.
    pub(crate) async fn get(
        &self,
        version: impl Fn() -> Option<u64>,
        compute: impl Future<Output = Result<Bytes, Rejection>>,
    ) -> Result<Bytes, Rejection> {
        let (requested, wanted) = (Instant::now(), version());
        let mut last = self.last.lock().await;
        if let Some(last) = &*last {
            let is_current = wanted.is_some() && last.version >= wanted && last.started.elapsed() < MAX_AGE;
            if is_current || last.started >= requested {
                return last.report.clone();
            }
            sleep_until(last.next_allowed).await;
        }
        let (started, version) = (Instant::now(), version());
        let report = compute.await;
        let next_allowed = Instant::now() + (started.elapsed() * PAUSE_FACTOR).max(self.min_pause);
        *last = Some(Computed { started, next_allowed, version, report: report.clone() });
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn viewers_share_one_report_for_each_change() {
        let shared = SharedReport::new(Duration::from_secs(1));
        let request = |version: Option<u64>, text: &'static str| {
            shared.get(move || version, async move {
                tokio::time::sleep(Duration::from_millis(10)).await;
                Ok(text.into())
            })
        };
        assert_eq!(request(None, "1").await.unwrap(), "1");
        let reports =
            futures::future::try_join_all(["2", "3", "4"].map(|text| request(None, text))).await.unwrap();
        assert_eq!(reports, ["2", "2", "2"]);
        for (version, text, expected) in [(7, "5", "5"), (7, "6", "5"), (8, "7", "7")] {
            assert_eq!(request(Some(version), text).await.unwrap(), expected);
        }
    }
}
