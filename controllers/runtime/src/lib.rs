//! The code that the Service controllers share: start-up, scheduling, leader election, caches, Events and reports.
//!
//! The index of cached objects is in this crate because the endpoint controllers, the ServiceCIDR controller and the diagnostics all read
//! it. This crate contains no controller.
//!
//! This crate is internal. The documented libraries are `service-api` and `service-allocators`.

#![cfg_attr(doc, doc(hidden))]

pub mod cache;
pub mod client;
pub mod clock;
pub mod controller;
pub mod index;
pub mod last_logged;
pub mod lease;
pub mod readiness;
pub mod reconcile;
pub mod report;
mod requests;
pub mod sockets;
pub mod startup;
pub mod subsets;

pub use index::verdict;

use service_client::{api, keys, leadership, objects, text};
