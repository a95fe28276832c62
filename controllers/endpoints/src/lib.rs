//! The EndpointSlice, Endpoints and EndpointSlice mirroring controllers.
//!
//! `docs/ARCHITECTURE.md` follows a pod event to its write. The main steps in this crate are:
//!
//! 1. `watches.rs` updates the cache and enqueues the Services that select the pod.
//! 2. `reconcilers/endpointslice.rs` reconciles such a Service, when the runtime allows the reconcile to start.
//! 3. `slices/mod.rs` sends the planned writes.
//! 4. `log` describes their effect, and says whether the Service is up.
//!
//! The planners are pure functions, which the diagnostics call too.
//!
//! This crate is internal. The documented libraries are `service-api` and `service-allocators`.

#![cfg_attr(doc, doc(hidden))]

mod contested;
mod context;
pub mod differences;
pub mod endpoints;
pub mod endpointslice;
mod kept;
mod key_state;
mod log;
pub mod mirroring;
mod overlay;
mod reconcilers;
mod relists;
mod repairs;
pub mod requests;
mod resync;
mod silent;
mod slices;
mod stale_nodes;
mod start;
mod state;
pub mod target_ports;
#[cfg(test)]
mod tests;
mod trigger_times;
mod watches;

pub use start::EndpointControllers;

use service_client::{api, keys, text};
use service_controllers_runtime::{cache, controller, index, report, subsets, verdict};
