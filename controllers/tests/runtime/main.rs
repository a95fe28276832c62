//! Tests watches, start-up, shutdown, logs, metrics and shadow mode against scripted API servers.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod cidrs;
mod compat;
mod deleted_owner;
mod ending;
mod follow;
mod ledger_watches;
mod list_order;
mod logs;
mod metrics;
mod ranges;
mod readings;
mod recorded;
mod renewal;
mod shadow_cidrs;
mod standby;
mod supervision;
mod undecodable;

use tracing::subscriber::{DefaultGuard, NoSubscriber, Subscriber};

/// Sends this thread's log to `subscriber` until the guard is dropped.
fn capture_log(subscriber: impl Subscriber + Send + Sync) -> DefaultGuard {
    // `tracing` caches whether each log statement is enabled, and all threads share that cache. If only one subscriber exists, a test
    // thread without a subscriber can cache "disabled" and so hide lines from this test. A second, global subscriber prevents that.
    let _ = tracing::subscriber::set_global_default(NoSubscriber::new());
    tracing::subscriber::set_default(subscriber)
}
