//! load-balancer-controller: assigns addresses to Services of type LoadBalancer, and reports on the pools.
//!
//! `state` applies watch events, `plan` decides the patches, and `controller` sends them. The status of the Services is the only record
//! of which Service has which address, so the watches start when this replica begins to lead, with consistent lists.

mod controller;
mod metrics;
mod plan;
mod state;

pub use controller::{Settings, add_to};
pub use metrics::LoadBalancerMetrics;
