//! Polls until a condition holds.

use std::time::Duration;

use tokio::time::{Instant, sleep};

const TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Calls `check` repeatedly until it returns a value.
///
/// # Panics
/// On a timeout, which fails the calling test.
pub async fn eventually<T>(description: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert!(start.elapsed() < TIMEOUT, "timed out waiting for: {description}");
        sleep(POLL_INTERVAL).await;
    }
}
