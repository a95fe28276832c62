//! `lab --network` and `proxy` with real packets.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod networked;
mod node_proxy;
mod traffic;
