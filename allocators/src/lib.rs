//! Allocation of cluster IPs and node ports for Kubernetes Services.
//!
//! The crate is pure: the caller supplies the time and the randomness, and stores the objects. In this documentation, a *value* is
//! a cluster IP or a node port.
//!
//! # Allocating for a Service
//!
//! Plan the Service against the cluster's [`Allocations`], store it, and then commit the plan. A plan succeeds or fails as a whole.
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
//! # The two bands
//!
//! As in Kubernetes, each range has a lower and an upper band. Automatic allocation chooses uniformly among the free values of the
//! upper band, and uses the lower band only when the upper one is full. The cost does not depend on how full the range is.
//!
//! ```
//! use service_allocators::{AddressError, AddressLedger, Family, RangeState};
//!
//! // A /27 has 30 usable addresses, of which the first 16 are the lower band.
//! let mut addresses = AddressLedger::new();
//! addresses.set_range("kubernetes", &["10.96.0.0/27".parse()?], RangeState::Ready)?;
//! let first_of_upper_band: std::net::IpAddr = "10.96.0.17".parse()?;
//!
//! for allocated in 0..30 {
//!     let address = addresses.choose(Family::V4, &mut rand::rng())?;
//!     assert_eq!(address >= first_of_upper_band, allocated < 14);
//!     addresses.insert(address);
//! }
//! assert_eq!(addresses.choose(Family::V4, &mut rand::rng()), Err(AddressError::Full));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Where to look
//!
//! | To | Use |
//! | --- | --- |
//! | Plan a create, update or delete of a Service | [`Allocations`] |
//! | Apply ServicePools | A [`pools::Chooser`] with [`Allocations::plan_create_from`]; [`pools::Policy`] for stored Services |
//! | Follow a cluster's objects from a watch | [`AllocationTracker`] |
//! | Allocate single addresses or ports | [`AddressLedger`], [`PortLedger`] |
//! | Assign load balancer addresses | [`load_balancer`] |
//! | Find leaked, duplicate or out-of-range values | [`audit()`] |
//! | Report on the usage of ranges | [`ranges`] |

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
pub use spec::non_canonical_addresses;
