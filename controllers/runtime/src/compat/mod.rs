//! Released items that the controllers no longer use. They are re-exported at their old paths and get no new features.
#![cfg_attr(
    not(test),
    deprecated(since = "0.2.0", note = "start the controllers with `service_controllers::runtime::start`")
)]
#![allow(deprecated)]

mod cache;
pub mod events;
mod index;
pub(crate) mod pacing;
pub mod pending;
mod rules;
pub mod runner;

pub(crate) use index::WriteRecords;
