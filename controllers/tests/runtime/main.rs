//! Watches, start-up, shutdown and metrics against scripted API servers.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod cidrs;
mod compat;
mod ending;
mod follow;
mod ledger_watches;
mod list_order;
mod metrics;
mod ranges;
mod readings;
mod renewal;
mod shadow_cidrs;
mod standby;
mod undecodable;
