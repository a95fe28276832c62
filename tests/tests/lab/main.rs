//! Tests that run the lab (the product's built-in API server) as a separate process: conformance, storage faults, kubectl and other
//! clients.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod applications;
mod certificates;
mod clients;
mod conformance;
mod crash;
mod data_dir;
mod disks;
mod faults;
mod files;
mod guidance;
mod kubectl;
mod model;
mod node_ports;
mod pools;
mod port_changes;
mod recorded;
mod reports_allocation;
mod reports_gauges;
mod reports_ports;
mod reports_servers;
mod simulated;
mod walkthrough;
