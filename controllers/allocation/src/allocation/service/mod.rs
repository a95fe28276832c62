//! service-allocation-controller: allocates the values of Services whose API server does not.
//!
//! Creating the IPAddress or NodePort object is the allocation, so of two attempts one fails. The Service is then patched if
//! it is unchanged. A process that stops in between leaves an object with the Service's UID. Its successor uses it for that
//! Service, or releases it if no Service has that UID any more.

mod apply;
pub(crate) mod controller;
pub(crate) mod plan;
