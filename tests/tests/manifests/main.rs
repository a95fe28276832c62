//! The manifests and install scripts agree with the program.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod base;
mod kind;
mod ledger;
mod monitoring;
mod overlays;
mod proxy;
mod webhook;
