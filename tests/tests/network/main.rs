//! Tests `lab --network` and `proxy` with real packets, and tests faults in the connection to the API server.
//!
//! The lab is this project's local API server. With `--network`, it also simulates nodes and pods in network namespaces.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod agreement;
mod allocation_modes;
mod announce;
mod api_faults;
mod drop_in;
mod guest;
mod handover;
mod image;
mod invalid_packets;
mod missing_features;
mod neighbours;
mod networked;
mod node;
mod node_proxy;
mod overlaps;
mod proxy_faults;
mod routing;
mod sandbox;
mod traffic;
mod tutorials;
