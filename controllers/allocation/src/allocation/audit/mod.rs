//! The audit controllers: they compare Services with IPAddresses and ServiceCIDRs, and with NodePorts and their ranges.
//!
//! kube-apiserver creates an IPAddress before it stores the Service, and an update also deletes one before it is stored. So an
//! entry that appears or disappears does not show how a request ended, and an audit reports and repairs only what lasts and what
//! a fresh read confirms.

pub(crate) mod plan;
pub(crate) mod policy;
pub(crate) mod reconcile;
mod words;

/// How long a finding or a violation has to last before it is reported.
const SETTLE: std::time::Duration = std::time::Duration::from_secs(2);
