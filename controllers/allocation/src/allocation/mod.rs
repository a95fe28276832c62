//! The five controllers that share the ledger of cluster IPs and node ports.
//!
//! | Module | Controllers | Job |
//! | --- | --- | --- |
//! | `service` | service-allocation-controller | Allocates and releases the values of a Service |
//! | `audit` | The two audit controllers | Compare Services with the ledger, and report and repair differences |
//! | `ranges` | The controllers of NodePortRanges and ServicePools | Maintain finalizers, conditions and usage |
//!
//! Every replica keeps the ledger up to date, but only the leader writes. `desired` has the records that a Service should have,
//! `writes` has the requests to the API server, and `work` has the queues.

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

pub use audit::reconcile::Repair;
pub use gauges::Gauges;
pub(crate) use ranges::plan::{WantedCondition, with_condition};
pub(crate) use ranges::pools::{level_in, level_named};
pub use run::{LedgerControllers, Settings, start};
