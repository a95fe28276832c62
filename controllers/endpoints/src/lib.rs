//! The EndpointSlice, Endpoints and EndpointSlice mirroring controllers.
//!
//! Each follows `watch -> cache -> key -> plan -> apply -> report`. The plans are pure functions, which the
//! diagnostics call too.

pub mod differences;
pub mod endpoints;
pub mod endpointslice;
pub mod feed;
pub mod mirroring;
pub mod reconcile;
pub mod requests;
pub mod target_ports;

use service_client::{api, backoff, keys, objects, text};
use service_controllers_runtime::{cache, controller, index, report, subsets, verdict};
