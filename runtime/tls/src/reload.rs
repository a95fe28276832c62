//! Periodic reloading of a serving certificate.

use std::{fmt::Display, time::Duration};

/// How often certificate files are read.
pub const FILE_PERIOD: Duration = Duration::from_mins(1);

/// Calls `reload` once each period, forever. After a failure, the current certificate stays in use. Consecutive identical errors are
/// logged once.
pub async fn every<E: Display>(period: Duration, mut reload: impl FnMut() -> Result<(), E>) {
    let mut logged_failure = None;
    loop {
        tokio::time::sleep(period).await;
        let failure = reload().err().map(|error| error.to_string());
        if failure != logged_failure
            && let Some(error) = &failure
        {
            tracing::warn!(error, "failed to reload the serving certificate; keeping the current one");
        }
        logged_failure = failure;
    }
}
