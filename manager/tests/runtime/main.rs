//! Tests watches, start-up, shutdown, logs, metrics and shadow mode against scripted API servers.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod cidrs;
mod deleted_owner;
mod ending;
mod follow;
mod ledger_watches;
mod list_order;
mod logs;
mod metrics;
mod ranges;
mod readings;
mod recorded;
mod renewal;
mod resync;
mod server;
mod setup;
mod shadow;
mod shadow_cidrs;
mod standby;
mod supervision;
mod undecodable;
