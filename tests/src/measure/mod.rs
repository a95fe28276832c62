//! Generates load, and observes metrics, resource usage and the delays until a change is published.

pub mod load;
pub mod readiness;
pub mod ready_addresses;
pub mod series;
pub mod usage;
pub mod watch_latency;
pub mod workload;
