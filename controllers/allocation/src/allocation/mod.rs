//! The five controllers that share the ledger, which tracks the allocated cluster IPs and node ports.
//!
//! | Module | Controllers | Job |
//! | --- | --- | --- |
//! | `service` | service-allocation-controller | Allocates and releases the cluster IPs and node ports of a Service |
//! | `audit` | The two audit controllers | Compare Services with the ledger, and report and repair differences |
//! | `ranges` | The controllers of NodePortRanges and ServicePools | Maintain finalizers, conditions and usage |
//!
//! Every replica keeps the ledger up to date, but only the leader writes. `desired` computes the IPAddress and NodePort objects that a
//! Service should have, `writes` sends the requests to the API server, and `work` has the queues.

mod audit;
mod desired;
mod gauges;
mod ranges;
mod run;
mod service;
mod summary;
mod trend;
mod work;
mod writes;

pub(crate) use audit::policy::RESERVATION_UNUSED;
pub use audit::reconcile::Repair;
pub use gauges::Gauges;
pub(crate) use ranges::plan::{DesiredCondition, with_condition};
pub(crate) use ranges::pools::{recorded_usage_level, reservations_condition, usage_level_of_reason};
pub use run::{LedgerControllers, Settings};
