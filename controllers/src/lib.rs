//! Starts the Service controllers.
//!
//! [`runtime`] starts the controllers, [`shadow`] runs them read-only, and [`overlap`] detects whether kube-controller-manager still runs
//! the same controllers.
//!
//! This crate is internal. The documented libraries are `service-api` and `service-allocators`.

#![cfg_attr(doc, doc(hidden))]

pub mod overlap;
pub mod runtime;
pub mod shadow;
