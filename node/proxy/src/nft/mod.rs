//! The nftables rules: their model, diffs between states, rendering as text, and the interface to the kernel.
//!
//! This module defines the model of one table. [`crate::plan`] builds that model from Services.

pub mod diff;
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
pub mod testing;
pub mod wire;
