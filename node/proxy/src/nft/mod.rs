//! The nftables rules: their model, diffs between states, rendering as text, packet tracing, and the interface to the kernel.
//!
//! This module defines the model of one table. [`crate::plan`] builds that model from Services.

pub mod diff;
#[cfg(test)]
pub(crate) mod fake;
pub mod features;
pub mod inspect;
pub(crate) mod json;
pub mod model;
mod monitor;
pub mod netlink;
pub mod op;
pub mod render;
pub mod run;
pub(crate) mod shared;
pub mod trace;
pub mod wire;
