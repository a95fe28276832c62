//! Allocation of cluster IPs and node ports on a cluster: ledger, controllers and admission webhook.
//!
//! The ledger caches which Service has which cluster IP and node port. The allocation, audit, range and pool controllers and the webhook
//! read it; the rules that they apply are in `service-allocators`. The ServiceCIDR controller is here too. A *value* is a cluster IP or a
//! node port, and the *lab* is this project's embedded API server.
//!
//! This crate is internal. The documented libraries are `service-api` and `service-allocators`.

#![cfg_attr(doc, doc(hidden))]

pub mod allocation;
pub mod ledger;
pub mod load_balancer;
pub mod servicecidr;
pub mod webhook;

use service_client::{api, keys, objects, text, watch};
use service_controllers_runtime::{cache, controller, index, report};
