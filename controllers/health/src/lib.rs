//! endpoint-health-controller: probes the endpoints of annotated EndpointSlices, and writes their readiness.
//!
//! | Module | Job |
//! | --- | --- |
//! | [`annotation`] | Reads a slice's health check. Pure |
//! | `addresses` | Knows which addresses must not be probed |
//! | `prober` | Probes one endpoint periodically |
//! | `plan` | Turns probe results into conditions. Pure |
//! | `controller` | The watches and the reconcile of one Service |
//!
//! This crate is internal. The documented libraries are `service-api` and `service-allocators`.

#![cfg_attr(doc, doc(hidden))]

mod addresses;
pub mod annotation;
mod controller;
mod plan;
mod prober;

pub use addresses::{Refusal, refusal};
pub use controller::{Settings, add_to};
pub use prober::HealthMetrics;
