//! service-allocation-controller: allocates the cluster IPs and node ports of Services whose API server does not.
//!
//! An allocation takes two writes:
//!
//! 1. **Create the record,** an IPAddress or NodePort object whose name is the value. This is the lock: the API server stores
//!    only one object of a name, so if two replicas choose the same value, one gets `AlreadyExists` and chooses again.
//! 2. **Patch the value into the Service,** on the condition that the Service has not changed since the plan.
//!
//! A crash between the two leaves a record that carries the Service's UID. The next leader reuses its value if that Service is
//! still pending, and otherwise releases it. So a value is never allocated twice, and never leaks.
//!
//! A `healthCheckNodePort` is allocated like any other node port, from the same ranges. Its NodePort object has the purpose
//! `HealthCheck`, so that after a crash the port returns to the same field.
//!
//! | Module | Job |
//! | --- | --- |
//! | `controller` | The reconciler: plan, apply, report |
//! | `plan` | Decides the writes for one Service |
//! | `choose` | Chooses the values that a pending Service needs |
//! | `problem` | Why a Service cannot get or keep a value |
//! | `apply` | Sends the writes, and corrects the cache if they conflict |
//! | `log` | Describes the writes that were stored |

mod apply;
mod choose;
pub(crate) mod controller;
mod log;
mod plan;
mod problem;
#[cfg(test)]
mod tests;
