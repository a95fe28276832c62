//! Answers ARP and NDP for the addresses of LoadBalancer Services.
//!
//! ```text
//! API server -> cluster -> candidates -> node (own thread) <-> heartbeats, ARP, NDP
//! API server <- cluster <- results    <-
//! ```
//!
//! The *candidates* of an address are the nodes that may announce it. The announcers elect one of them by exchanging heartbeats.
//!
//! `plan` makes all decisions, and `wire` encodes and decodes frames. Neither module does any I/O. `cluster` talks to the API server, and
//! `node` talks to the kernel. `cluster` and `node` communicate only by messages, so the election never waits for the API server.
//!
//! The crate is empty on systems other than Linux.

#![cfg_attr(doc, doc(hidden))]
#![cfg(target_os = "linux")]

mod cluster;
mod error;
mod metrics;
mod node;
mod plan;
mod proxy;
mod run;
mod wire;

pub use cluster::cached::{CachedService, CachedSlice, Scope, to_cached_slice};
pub use error::Error;
pub use metrics::AnnouncerMetrics;
pub use plan::candidates::{
    CachedNode, Eligibility, EndpointState, Obstacle, ServiceInputs, find_candidates,
};
pub use plan::model::{Candidate, NodeId};
pub use plan::rank::Placement;
pub use plan::timers::{Timers, TimersError};
pub use run::{Settings, run};

/// Chooses a test's number of seeds or its size: `full` if `FULL_TESTS` is set, as in CI, and `quick` otherwise.
#[cfg(test)]
fn quick_or_full<T>(quick: T, full: T) -> T {
    if std::env::var_os("FULL_TESTS").is_some() { full } else { quick }
}
