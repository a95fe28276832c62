//! The packet rules: what they are, how they differ, how they look as text, where a packet lands, and how the kernel gets them.
//!
//! Owns the model of one table. It knows nothing of Services: [`crate::plan`] fills the model.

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
