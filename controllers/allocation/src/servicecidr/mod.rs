//! The ServiceCIDR controller: a range is not removed while addresses depend on it (KEP-1880).
//!
//! `controller` has the reconciler, `cache` stores the watched objects, `plan` makes the decisions, and `object` decodes and patches a
//! ServiceCIDR.

pub mod addresses;
mod cache;
pub(crate) mod controller;
pub(crate) mod object;
pub mod plan;

pub use controller::add_to;
