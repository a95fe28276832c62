//! The work queue: deduplication, batching, backoff and concurrency of reconciles.

pub mod pacing;
pub mod pending;
pub mod runner;
