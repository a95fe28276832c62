//! Helpers for benchmarks. They generate load, read metrics and resource usage, and measure how long it takes to publish a change.

pub mod load;
pub mod readiness;
pub mod ready_addresses;
pub mod series;
pub mod usage;
pub mod watch_latency;
pub mod workload;
