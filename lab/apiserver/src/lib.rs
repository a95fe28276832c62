//! The lab's embedded Kubernetes API server. A *value* is a cluster IP or a node port.
//!
//! This crate implements the served kinds and their verbs, HTTP, discovery and an API server's background tasks. A Service and its
//! allocations are stored in one transaction. The controllers connect over HTTP; the simulator calls [`local`] in process.
//!
//! ```text
//! http (router, auth, params, encode) -> registry (resources, strategy, verbs) -> store (view, tx, log, watch)
//!                                             |                                  |
//!                                         machinery                        allocators::Allocations (allocated IPs and ports)
//! ```

#![cfg_attr(doc, doc(hidden))]

// Short aliases for the crates that this crate builds on.
use service_lab_machinery::{decode, managed_fields, patch, protobuf, schema};
use service_lab_store as store;

mod address;
pub mod bootstrap;
mod discovery;
mod event_ttl;
mod follow;
pub mod gc;
pub mod http;
mod kubeconfig;
pub mod local;
mod metrics;
mod namespace_defaults;
pub mod namespace_lifecycle;
mod openapi;
pub mod pod_annotations;
pub mod registry;
mod repair;
pub mod server;
mod unallocated;
