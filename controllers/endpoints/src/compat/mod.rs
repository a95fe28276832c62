//! The released step-by-step interface to the three controllers, which the running controllers no longer use.
//!
//! It calls the same plans. It is re-exported at its old paths and gets no new features.
#![cfg_attr(
    not(test),
    deprecated(since = "0.2.0", note = "start the controllers with `service_controllers::runtime::start`")
)]
#![allow(deprecated)]

pub(crate) mod endpoints;
pub(crate) mod endpointslice;
pub mod feed;
pub(crate) mod mirroring;
pub mod reconcile;
