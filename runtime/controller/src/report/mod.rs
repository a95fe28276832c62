//! The log, Events and metrics of the controllers.

pub(crate) mod delay;
mod endpoints;
pub mod events;
pub(crate) mod failures;
pub mod format;
pub mod lines;
pub mod log;
pub mod logfmt;
pub mod metrics;
mod object_event;
pub mod reason;
pub mod reconcile;
mod state;
pub mod trigger;
pub mod warnings;
pub mod watch;
pub mod words;
mod written;
