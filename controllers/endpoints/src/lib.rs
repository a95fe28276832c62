//! The EndpointSlice, Endpoints and EndpointSlice mirroring controllers.
//!
//! A pod event reaches its write through three files:
//!
//! 1. `watches.rs` updates the cache and enqueues the Services that select the pod.
//! 2. `reconcilers/endpointslice.rs` reconciles such a Service, when the runtime gives it a permit.
//! 3. `slices/mod.rs` sends the planned writes.
//!
//! The plans are pure functions, which the diagnostics call too.
//!
//! This crate is internal. The documented libraries are `service-api` and `service-allocators`.

#![cfg_attr(doc, doc(hidden))]

mod compat;
mod confirm;
mod contested;
mod context;
pub mod differences;
pub mod endpoints;
pub mod endpointslice;
pub mod mirroring;
mod overlay;
mod reconcilers;
mod repairs;
pub mod requests;
mod slices;
mod stale_nodes;
mod start;
mod state;
mod takeover;
pub mod target_ports;
#[cfg(test)]
mod tests;
mod trigger_times;
mod watches;

#[allow(deprecated)]
pub use compat::{feed, reconcile};
pub use start::EndpointControllers;

use service_client::{api, backoff, keys, objects, text};
use service_controllers_runtime::{cache, controller, index, report, subsets, verdict};
