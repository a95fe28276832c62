//! The lab's kinds: one file with the rules of each kind, and the table of all kinds.
//!
//! These modules write only through the transaction that is passed to them.

pub(crate) mod configmap;
pub(super) mod crd;
mod deferred;
pub(crate) mod deployment;
pub(crate) mod endpoints;
pub(crate) mod endpointslice;
mod entries;
pub(crate) mod event;
mod event_rules;
pub(super) mod generic;
pub(crate) mod ipaddress;
pub(crate) mod lease;
mod loadbalancerpool;
mod meta;
pub(crate) mod namespace;
pub(crate) mod node;
pub(crate) mod nodeport;
pub mod nodeportrange;
mod own;
pub(crate) mod pod;
mod pod_owner;
mod pod_parts;
mod pod_spec;
mod pod_status;
mod pod_validate;
mod pod_warnings;
pub(crate) mod replicaset;
mod resourcequota;
pub(crate) mod secret;
pub(crate) mod service;
pub(crate) mod service_admission;
#[cfg(test)]
mod service_history_tests;
mod service_log;
mod service_size;
pub(crate) mod service_takeover;
#[cfg(test)]
mod service_tests;

pub(crate) mod serviceaccount;
pub(crate) mod servicecidr;
pub(crate) mod servicepool;
pub(super) mod topology;
mod typed;
pub mod workload;

pub(crate) use entries::documented;
pub(crate) use entries::entries;
