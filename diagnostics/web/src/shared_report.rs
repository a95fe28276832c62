//! Shares a report about the whole cluster between all viewers, and limits how often it is computed.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::rejection::Rejection;

/// The pause after a report is this many times as long as the report took, so that a large cluster is reported less often.
const PAUSE_FACTOR: u32 = 10;
/// A report is not reused after this time, because reservations and cool-downs expire without a change of any object.
const MAX_AGE: Duration = Duration::from_secs(5);

/// A report as JSON, and the time at which its input was read.
#[derive(Debug, Clone)]
pub(crate) struct Report {
    pub(crate) json: Bytes,
    pub(crate) as_of: SystemTime,
}

#[derive(Debug)]
struct Computed {
    started: Instant,
    next_allowed: Instant,
    version: Option<u64>,
    report: Result<Report, Rejection>,
}

#[derive(Debug)]
pub(crate) struct SharedReport {
    min_pause: Duration,
    /// It stays locked during a pause and a computation.
    last: Mutex<Option<Computed>>,
    last_success: parking_lot::Mutex<Option<Report>>,
}

impl SharedReport {
    pub(crate) fn new(min_pause: Duration) -> Self {
        Self { min_pause, last: Mutex::default(), last_success: parking_lot::Mutex::default() }
    }

    /// Returns the last report without waiting, however old it is.
    pub(crate) fn last(&self) -> Option<Report> {
        self.last_success.lock().clone()
    }

    /// Returns a report that was started during this call, or a recent one for the same `version` of its input, if that is known.
    pub(crate) async fn get(
        &self,
        version: impl Fn() -> Option<u64>,
        compute: impl Future<Output = Result<Bytes, Rejection>>,
    ) -> Result<Report, Rejection> {
        let (requested, wanted) = (Instant::now(), version());
        let mut last = self.last.lock().await;
        if let Some(last) = &*last {
            let is_current = wanted.is_some() && last.version >= wanted && last.started.elapsed() < MAX_AGE;
            if is_current || last.started >= requested {
                return last.report.clone();
            }
            sleep_until(last.next_allowed).await;
        }
        let (started, as_of, version) = (Instant::now(), SystemTime::now(), version());
        let report = compute.await.map(|json| Report { json, as_of });
        if let Ok(report) = &report {
            *self.last_success.lock() = Some(report.clone());
        }
        let next_allowed = Instant::now() + (started.elapsed() * PAUSE_FACTOR).max(self.min_pause);
        *last = Some(Computed { started, next_allowed, version, report: report.clone() });
        report
    }
}

#[cfg(test)]
mod tests {
    use futures::TryFutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn viewers_share_one_report_for_each_change() {
        let shared = SharedReport::new(Duration::from_secs(1));
        let request = |version: Option<u64>, text: &'static str| {
            shared
                .get(move || version, async move {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    Ok(text.into())
                })
                .map_ok(|report| report.json)
        };
        assert_eq!(request(None, "1").await.unwrap(), "1");
        let reports =
            futures::future::try_join_all(["2", "3", "4"].map(|text| request(None, text))).await.unwrap();
        assert_eq!(reports, ["2", "2", "2"]);
        for (version, text, expected) in [(7, "5", "5"), (7, "6", "5"), (8, "7", "7")] {
            assert_eq!(request(Some(version), text).await.unwrap(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_report_is_available_while_the_next_one_is_computed() {
        let shared = SharedReport::new(Duration::from_secs(1));
        assert!(shared.last().is_none());
        shared.get(|| None, async { Ok("1".into()) }).await.unwrap();
        tokio::time::sleep(Duration::from_secs(2)).await;
        let next = shared.get(|| None, async { Ok(shared.last().unwrap().json) });
        assert_eq!(next.await.unwrap().json, "1");
    }
}
