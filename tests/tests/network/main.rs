//! `lab --network` and `proxy` with real packets.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod networked;
mod node_proxy;
mod traffic;

/// Held while a `lab --network` runs: its addresses are fixed, and it removes what killed labs left behind.
static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
