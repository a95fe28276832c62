//! The ServiceCIDR controller: a range is not removed while addresses depend on it (KEP-1880).
//!
//! `controller` has the reconciler, `cache` the watched objects, `plan` the decisions, and `object` a ServiceCIDR as it is read and
//! written.

mod aliases;
mod cache;
pub(crate) mod controller;
pub(crate) mod object;
pub mod plan;

pub use controller::add_to;

#[allow(deprecated)]
pub use crate::compat::servicecidr::{reconcile, run, state};
