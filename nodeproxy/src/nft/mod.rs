//! The nftables rules: their model, diffs between states, rendering as text, packet tracing, and the interface to the kernel.
//!
//! This module defines the model of one table. [`crate::plan`] builds that model from Services.

pub mod diff;
pub mod fake;
pub mod features;
pub mod inspect;
pub mod json;
pub mod model;
mod monitor;
pub mod netlink;
pub mod render;
pub mod run;
pub(crate) mod shared;
pub(crate) mod step;
pub mod trace;
pub mod wire;
