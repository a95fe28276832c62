//! Checks that the manifests and install scripts agree with the program. The *lab* is this project's embedded API server.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod alerts;
mod base;
mod chart;
mod chart_lookups;
mod control_plane;
mod crds;
mod files;
mod image;
mod kind;
mod kubeadm;
mod ledger;
mod load_balancer;
#[cfg(feature = "promql")]
mod monitoring;
mod overlays;
mod pods;
mod proxy;
mod security;
mod shell_blocks;
mod version;
mod webhook;
