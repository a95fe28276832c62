//! The audit controllers: they compare Services with IPAddresses and ServiceCIDRs, and with NodePorts and their ranges.
//!
//! An API server creates an entry before it stores the Service and deletes it afterwards, so the two briefly disagree. An audit
//! therefore reports only what lasts and what a fresh read confirms.

pub(crate) mod plan;
pub(crate) mod policy;
pub(crate) mod reconcile;
mod words;

/// How long a finding or a violation has to last before it is reported.
const SETTLE: std::time::Duration = std::time::Duration::from_secs(2);
