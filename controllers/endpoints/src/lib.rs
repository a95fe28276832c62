//! The EndpointSlice, Endpoints and EndpointSlice mirroring controllers.
//!
//! `docs/ARCHITECTURE.md` follows a pod event to its write. The main steps in this crate are:
//!
//! 1. `watches.rs` updates the cache, and publishes the change with the Services that select the pod.
//! 2. `reconcilers/endpointslice/mod.rs` maps the change to those Services, and reconciles each when the runtime allows it.
//! 3. `slices/mod.rs` sends the planned writes.
//! 4. `log` describes their effect, and says whether the Service is up.
//!
//! The planners are pure functions, which the diagnostics call too.

#![cfg_attr(doc, doc(hidden))]

pub mod cache;
mod changes;
mod contested;
mod context;
pub mod differences;
pub mod endpoints;
pub mod endpointslice;
pub mod health;
pub mod index;
mod kept;
mod key_state;
mod log;
pub mod metrics;
pub mod mirroring;
mod overlay;
mod reconcilers;
mod relists;
mod repairs;
pub mod requests;
mod resync;
mod silent;
mod slices;
mod sockets;
mod stale_nodes;
mod start;
mod state;
pub mod subsets;
pub mod target_ports;
#[cfg(test)]
mod tests;
mod trigger_times;
mod watches;

pub use start::EndpointControllers;
