//! The log, Events and metrics of the controllers.

pub use service_client::cause;

pub(crate) mod delay;
mod endpoints;
pub mod events;
pub mod failures;
pub mod format;
pub mod lines;
pub mod log;
pub mod look;
pub mod metrics;
pub mod note;
pub mod reconcile;
mod state;
pub mod trigger;
pub mod warnings;
pub mod watch;
pub mod words;
mod written;
