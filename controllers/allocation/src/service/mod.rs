//! service-allocation-controller: allocates the cluster IPs and node ports of Services, for an API server that does not allocate them
//! itself.
//!
//! An allocation takes two writes:
//!
//! 1. **Create the record,** an IPAddress or NodePort object that is named after the value. This is the lock between replicas: the API
//!    server stores only one object of a name, so if two replicas choose the same value, one of them gets `AlreadyExists` and chooses
//!    again. If Services may share a port number, each protocol has its own record, such as `30005-tcp`.
//! 2. **Patch the value into the Service,** on the condition that the Service has not changed since the plan.
//!
//! Within one process, a reconcile caches its records before it creates them, so that no other reconcile chooses their values.
//!
//! A crash between the two writes leaves a record that carries the Service's UID. The next leader reuses its value if that Service
//! still needs one, and otherwise releases the record. So each record belongs to one Service, and a crash leaks no value.
//!
//! The lock has two limits:
//!
//! * It covers only the values that the controller chooses. If the API server stores a Service that requests the value of another
//!   Service, the controller can only emit a warning Event.
//! * Without the NodePort CRD, node ports have no records. Services still get ports, but concurrent reconciles can choose the same port.
//!   The API server then has to reject the second patch, and that Service chooses again.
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
//! | `rejections` | Which values to avoid, and how long to pause, after the API server rejects a patch |
//! | `log` | Describes the writes that were stored |

mod apply;
mod choose;
pub(crate) mod controller;
mod log;
mod plan;
mod problem;
mod rejections;
#[cfg(test)]
mod tests;
