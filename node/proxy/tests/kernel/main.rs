//! Tests the rules in a real kernel. The tests create their own network namespaces, and use the `nft` tool as an independent reader.
//!
//! Most tests are ignored by default. They need root, `ip`, `nft` and `iptables`, and some need `KUBE_PROXY_BINARY`.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod dry_run;
mod hand_back;
mod iptables;
mod kube_proxy;
mod large_maps;
mod layouts;
mod load_balancers;
mod namespace;
mod network;
mod packets;
mod proxy;
mod recovery;
mod round_trip;
mod rules;
mod scene;
mod schedulers;
mod takeover;
mod udp;
