//! Runs the check that looks for problems in all Services. The check lists every pod, so it is rate-limited and the viewers of the web UI
//! share its result.

use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::Rejection;

/// The pause after a check is this many times as long as the check took, so that a large cluster is checked less often.
const PAUSE_FACTOR: u32 = 10;
const MIN_PAUSE: Duration = Duration::from_secs(2);

struct CheckResult {
    started: Instant,
    next_allowed: Instant,
    report: Result<Bytes, Rejection>,
}

#[derive(Default)]
pub(crate) struct Findings(Mutex<Option<CheckResult>>);

impl Findings {
    /// Returns the result of a check that started during this call. Concurrent callers share one check.
    pub(crate) async fn fresh_report(
        &self,
        check: impl Future<Output = Result<Value, Rejection>>,
    ) -> Result<Bytes, Rejection> {
        let requested = Instant::now();
        let mut last = self.0.lock().await;
        match &*last {
            Some(last) if last.started >= requested => return last.report.clone(),
            Some(last) => sleep_until(last.next_allowed).await,
            None => {}
        }
        let started = Instant::now();
        let report = check.await.map(|report| Bytes::from(report.to_string()));
        let next_allowed = Instant::now() + (started.elapsed() * PAUSE_FACTOR).max(MIN_PAUSE);
        *last = Some(CheckResult { started, next_allowed, report: report.clone() });
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_viewers_share_one_new_check() {
        let findings = Findings::default();
        let request = |number: u32| {
            findings.fresh_report(async move {
                tokio::time::sleep(Duration::from_secs(1)).await;
                Ok(number.into())
            })
        };
        assert_eq!(request(1).await.unwrap(), "1");
        let reports = futures::future::try_join_all([2, 3, 4].map(request)).await.unwrap();
        assert_eq!(reports, ["2", "2", "2"]);
    }
}
