//! Tracks the failed reconciles that delay a write.
//!
//! A failure that affects many objects is logged only once. When a delayed write finally succeeds, its log line repeats the cause, so
//! that the reader can see why that write was late.

use service_client::api::RequestError;
use tokio::time::Instant;

/// The failed reconciles of a key since its last successful reconcile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delay {
    /// When the first failed reconcile began.
    pub(crate) since: Instant,
    /// How many reconciles have failed.
    pub(crate) tries: u32,
    /// The error that best explains the delay.
    pub(crate) cause: RequestError,
}

impl Delay {
    /// Adds a reconcile that began at `started` and failed.
    pub(crate) fn extend(earlier: Option<&Self>, started: Instant, error: &RequestError) -> Self {
        let Some(earlier) = earlier else { return Self { since: started, tries: 1, cause: error.clone() } };
        // The last error of an outage is often a conflict, because a write was stored although its response was lost. The earlier error
        // explains the delay better.
        let cause = if matches!(error, RequestError::Conflict(_)) { &earlier.cause } else { error };
        Self { since: earlier.since, tries: earlier.tries.saturating_add(1), cause: cause.clone() }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_delay_counts_from_the_first_failure_and_a_conflict_does_not_hide_its_cause() {
        let (conflict, outage) =
            (RequestError::Conflict("modified".into()), RequestError::Unreachable("timeout".into()));
        let since = Instant::now();
        let mut delay = Delay::extend(None, since, &conflict);
        for error in [&outage, &conflict] {
            delay = Delay::extend(Some(&delay), since + Duration::from_secs(1), error);
        }
        assert_eq!(delay, Delay { since, tries: 3, cause: outage });
    }
}
