//! Tests the controllers as a running process: logs, metrics, traces, permissions and replicas. The *lab* is this project's embedded API
//! server.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod differential;
mod encodings;
mod explained;
mod faults;
mod health;
mod incidents;
mod matrix;
mod metrics;
mod order;
mod permissions;
mod readers;
mod reconcile_log;
mod replicas;
mod shadow;
mod timeline;
mod traces;
