//! Allocation of cluster IPs and node ports for Kubernetes Services.
//!
//! Plan a Service against the cluster's [`Allocations`], store it, then commit the plan:
//!
//! ```
//! use service_allocators::{ClusterFamilies, Family, Allocations, PlanOptions, PortLedger, PortSharing, RangeState};
//!
//! let ports = PortLedger::new("30000-32767".parse()?, PortSharing::WithinService);
//! let mut ledger = Allocations::new(ClusterFamilies::single(Family::V4), ports);
//! ledger.addresses.set_range("kubernetes", &["10.96.0.0/24".parse()?], RangeState::Ready)?;
//!
//! let mut service = serde_json::from_value(serde_json::json!({
//!     "metadata": {"namespace": "shop", "name": "web"},
//!     "spec": {"type": "NodePort", "ports": [{"port": 80}]},
//! }))?;
//! let plan = ledger.plan_create(&mut service, &mut rand::rng(), PlanOptions::default())?;
//! ledger.commit(&plan);
//!
//! // The lower band, 30000-30085, is left for Services that request a specific port.
//! assert!(plan.take_ports[0].port >= 30086);
//! assert!(ledger.addresses.contains(plan.take_addresses[0]));
//!
//! ledger.commit(&ledger.plan_delete(&service));
//! assert_eq!(ledger.ports.allocated(), 0);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! To apply ServicePools, pass a [`pools::Chooser`] to [`Allocations::plan_create_from`]. [`pools::Policy`] checks stored Services.
//!
//! ```text
//!   Service (defaulted)                      ServiceCIDRs, IPAddresses, stored Services
//!        |                                        |
//!        v                                        v
//!   Allocations::plan_*  ---- reads ---->  Allocations { addresses, ports }
//!        |  families   ipFamilies, ipFamilyPolicy        |          |
//!        |  pools      ServicePools: whose part           |          |
//!        |                                               v          v
//!        v                                              ip        port      prefix, bands
//!   plan::Plan  --- commit, with the objects, --->        \        /
//!               in the caller's transaction                 free        k-th free number
//! ```
//!
//! This crate owns ranges and bands, the sets of allocated values, the uniform choice among free ones, and the plan for a
//! whole Service. It is pure: the caller supplies time and randomness, and stores the Service with its IPAddress objects.

pub mod audit;
pub mod bands;
pub mod error;
pub mod families;
pub mod free;
pub mod ip;
pub mod live;
pub mod load_balancer;
mod pick;
pub mod plan;
pub mod pools;
pub mod port;
pub mod prefix;
pub mod ranges;
mod refusal;
mod service_key;
mod spec;
mod value;

pub use audit::{Claim, Finding, Holding, Limits, audit};
pub use error::{AddressError, PlanError};
pub use families::ClusterFamilies;
pub use ip::{AddressLedger, RangeState, RangeUsage};
pub use live::{AllocationTracker, LiveLedger};
pub use plan::{Allocations, Ledger, Plan, PlanOptions, PortClaim};
pub use port::{NodePortRange, PortError, PortLedger, PortRanges, PortSharing, Protocols};
pub use prefix::{Family, ServicePrefix};
pub use service_key::ServiceKey;
