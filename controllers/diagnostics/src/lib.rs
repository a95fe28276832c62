//! Checks, explains and simulates Services from a snapshot of a cluster. A *value* is a cluster IP or a node port.
//!
//! The crate uses the same planning code as the controllers. It does no I/O: the caller supplies the objects and prints the reports.
//!
//! This crate is internal. The documented libraries are `service-api` and `service-allocators`.

#![cfg_attr(doc, doc(hidden))]

pub mod check;
pub mod explain;
pub mod input;
pub mod installed;
pub mod probe;
pub mod simulate;
pub mod words;

use service_client::{api, keys, objects, text};
use service_controllers_allocation::servicecidr;
use service_controllers_endpoints::{endpoints, endpointslice, mirroring, requests, target_ports};
use service_controllers_runtime::{cache, index, subsets, verdict};
