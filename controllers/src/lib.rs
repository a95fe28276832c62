//! The Service controllers in one crate.
//!
//! [`runtime`] starts the controllers, [`shadow`] runs them read-only, and [`overlap`] detects whether kube-controller-manager still runs
//! the same controllers. The other modules are re-exported from `service-client` and from the runtime, endpoints, allocation and
//! diagnostics crates.
//!
//! This crate is internal. The documented libraries are `service-api` and `service-allocators`.

#![cfg_attr(doc, doc(hidden))]

pub mod overlap;
pub mod runtime;
pub mod shadow;

pub use service_client::{api, error, keys, leadership, objects, text, watch};
pub use service_controllers_allocation::{allocation, ledger, load_balancer, servicecidr, webhook};
pub use service_controllers_diagnostics::{check, explain, input, probe, simulate, words};
#[allow(deprecated)]
pub use service_controllers_endpoints::{
    differences, endpoints, endpointslice, feed, mirroring, reconcile, requests,
};
pub use service_controllers_health as health;
pub use service_controllers_runtime::{cache, controller, index, lease, readiness, report, verdict};
