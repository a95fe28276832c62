//! The lab's kinds: one file with the rules of each kind, and the table of all kinds.
//!
//! These modules write only through the transaction that is passed to them.

pub mod configmap;
pub(super) mod crd;
mod deferred;
pub mod deployment;
pub mod endpoints;
pub mod endpointslice;
mod entries;
pub mod event;
mod event_rules;
mod fields;
pub(super) mod generic;
pub mod ipaddress;
pub mod lease;
mod loadbalancerpool;
mod meta;
pub mod namespace;
pub mod node;
pub mod nodeport;
pub mod nodeportrange;
mod own;
pub mod pod;
mod pod_owner;
mod pod_parts;
mod pod_spec;
mod pod_status;
mod pod_validate;
mod pod_warnings;
pub mod replicaset;
pub mod secret;
pub mod service;
#[cfg(test)]
mod service_histories;
mod service_log;
mod service_size;
pub(crate) mod service_takeover;
#[cfg(test)]
mod service_tests;
pub mod serviceaccount;
pub mod servicecidr;
pub mod servicepool;
pub(super) mod topology;
mod typed;
pub mod workload;

pub(crate) use entries::documented;
pub use entries::entries;
pub use event::{from_events_v1, to_events_v1};
