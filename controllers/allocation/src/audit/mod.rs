//! The audit controllers: they compare Services with IPAddresses and ServiceCIDRs, and with NodePorts and their ranges.
//!
//! kube-apiserver creates an IPAddress before it stores the Service, and it also deletes an IPAddress before it stores an update that drops
//! the address. So a record (an IPAddress or a NodePort) that appears or disappears does not prove that the Service was stored. An audit
//! therefore reports and repairs a finding (an inconsistency) only after the finding has persisted for `REPORT_DELAY` and a fresh read
//! has confirmed it.
//!
//! Routine upkeep, such as recording a new node port or releasing an unused node port, is not a finding. It waits only for the fresh read.

mod addresses;
mod messages;
mod plan;
pub(crate) mod policy;
mod ports;
pub(crate) mod reconcile;
#[cfg(test)]
mod tests;

/// How long a finding, or a violation of a pool or range, has to persist before it is reported.
const REPORT_DELAY: std::time::Duration = std::time::Duration::from_secs(2);
