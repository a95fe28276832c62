//! Allocation of cluster IPs and node ports for Kubernetes Services.
//!
//! The crate does no I/O: the caller supplies the time and the randomness, and stores the objects. In this documentation, a *value* is an
//! IP address or a node port, and the *lab* is this project's embedded API server.
//!
//! # Allocating for a Service
//!
//! Plan the Service against the cluster's [`Allocations`], store the Service, and then commit the plan. A plan succeeds or fails as a
//! whole.
//!
//! ```
//! use service_allocators::{Allocations, ClusterFamilies, Family, PlanOptions, PortLedger, PortSharing, RangeState};
//!
//! let ports = PortLedger::new("30000-32767".parse()?, PortSharing::WithinService);
//! let mut allocations = Allocations::new(ClusterFamilies::single(Family::V4), ports);
//! allocations.addresses.set_range("kubernetes", &["10.96.0.0/24".parse()?], RangeState::Ready)?;
//!
//! // A load balancer with the policy Local also needs a health check node port, on which each node reports whether it has
//! // a ready endpoint.
//! let mut service = serde_json::from_value(serde_json::json!({
//!     "metadata": {"namespace": "shop", "name": "web"},
//!     "spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": [{"port": 80}]},
//! }))?;
//! let plan = allocations.plan_create(&mut service, &mut rand::rng(), PlanOptions::default())?;
//! allocations.commit(&plan);
//!
//! // Planning has filled in all three values.
//! let spec = service.spec.clone().unwrap_or_default();
//! let cluster_ip = spec.cluster_ip.ok_or("no cluster IP")?;
//! let node_port = spec.ports.unwrap_or_default()[0].node_port.ok_or("no node port")?;
//! let health_check_port = spec.health_check_node_port.ok_or("no health check node port")?;
//! assert!(allocations.addresses.contains(cluster_ip.parse()?));
//! assert_ne!(node_port, health_check_port);
//!
//! // Both ports are from the upper band. The lower band, 30000-30085, is left for Services that request a specific port.
//! assert!(node_port >= 30086 && health_check_port >= 30086);
//!
//! allocations.commit(&allocations.plan_delete(&service));
//! assert_eq!(allocations.ports.allocated(), 0);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # The two bands
//!
//! As in Kubernetes, each range has a small lower band and an upper band. Automatic allocation uses the lower band only when the upper band
//! is full, so a Service that requests a low value, such as 10.96.0.10 for DNS, is likely to find it free. [`bands`] has the sizes.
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
//! # How a free value is chosen
//!
//! An allocator that tries values until one is free slows down as the range fills. This allocator counts the free values instead. If a band
//! has `n` free values, the allocator draws a random number `k` below `n`, and takes the `k`-th free value. Every free value is equally
//! likely, and finding the last free value of a range takes one binary search, like finding any other. Each step has its own module:
//!
//! 1. `bands` divides a range into its two bands.
//! 2. `segments` splits overlapping ranges into disjoint parts, and offers the parts in the upper bands first.
//! 3. `pick` draws `k`, and finds the part that contains the `k`-th free value.
//! 4. [`free`] finds that value within the part. It keeps counts for groups of values, and skips whole groups.
//!
//! [`ip`] and [`port`] both choose in this way, and add only their own rules for overlapping ranges and requested values.
//!
//! # Where to look
//!
//! | To | Use |
//! | --- | --- |
//! | Admit a request by all rules of a cluster, and get its warnings | [`admission::admit`] |
//! | Plan a create, update or delete of a Service | [`Allocations`] |
//! | Apply ServicePools | A [`pools::Chooser`] with [`Allocations::plan_create_from`]; [`pools::Policy`] for stored Services |
//! | Follow a cluster's objects from a watch | [`AllocationTracker`] |
//! | Allocate single addresses or ports | [`AddressLedger`], [`PortLedger`] |
//! | Assign load balancer addresses | [`load_balancer`] |
//! | Find leaked, duplicate or out-of-range values | [`audit()`] |
//! | Report on the usage of ranges | [`ranges`] |

#![deny(missing_docs)]

pub mod admission;
pub mod audit;
pub mod bands;
pub mod error;
pub mod export;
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
mod random;
pub mod ranges;
mod refusal;
mod segments;
mod service_key;
mod spec;
mod value;

pub use audit::{AddressRecord, Claim, Finding, Limits, audit};
pub use error::{AddressError, ChoiceError, FailureCause, PlanError};
pub use families::ClusterFamilies;
pub use ip::{AddressLedger, RangeState, RangeUsage};
pub use live::AllocationTracker;
pub use plan::{Allocations, Plan, PlanOptions, PortClaim};
pub use port::{NodePortRange, PortError, PortLedger, PortRanges, PortSharing, Protocols};
pub use prefix::{Family, ServicePrefix};
pub use random::Random;
pub use service_key::{OtherService, ServiceKey};
pub use spec::{MissingValue, missing_values, non_canonical_addresses};

/// Makes a slow property test run an eighth of its cases, unless `FULL_TESTS` is set, as in CI.
#[cfg(test)]
fn slow_property() -> proptest::test_runner::Config {
    let mut config = proptest::test_runner::Config::default();
    if std::env::var_os("FULL_TESTS").is_none() {
        config.cases /= 8;
    }
    config
}
