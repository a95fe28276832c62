//! The steps that the three endpoint controllers share: tracking changes, sending writes and reporting.

pub mod context;
pub(crate) mod dirty;
pub(crate) mod in_flight;
pub mod outbox;
pub mod report;
pub(crate) mod slice_tracker;
pub mod slices;
pub mod step;

pub use service_controllers_runtime::reconcile::{pacing, pending, runner};
