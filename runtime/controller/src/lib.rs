//! The code that the Service controllers share: start-up, scheduling, leader election, watches, Events and reports. It contains no controller.

#![cfg_attr(doc, doc(hidden))]

pub mod client;
pub mod clock;
pub mod controller;
pub mod last_logged;
pub mod lease;
pub mod readiness;
pub mod reconcile;
pub mod report;
mod requests;
pub mod selection;
pub mod shutdown;
pub mod startup;
