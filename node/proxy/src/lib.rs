//! The node proxy, which turns Services and EndpointSlices into the packet rules of one node.
//!
//! It manages the nftables table `kube-proxy` (families `ip` and `ip6`), deletes stale UDP conntrack entries, and serves the health check
//! node ports of Services. Outside that table, it touches only what kube-proxy's modes `iptables` and `ipvs` create. It never writes a
//! Service or a slice.
//!
//! ```text
//! watches -> track (small structs) -> plan (pure: one Service to its chains and elements)
//!         -> nft::diff (pure: what changes) -> sync (transactions, retries) -> nft::netlink
//! ```

#![cfg_attr(doc, doc(hidden))]

mod addresses;
pub mod agent;
mod boolean_sysctl;
pub mod config;
pub mod config_file;
pub mod conntrack;
pub mod dump;
pub mod endpoint;
mod handover;
pub mod health;
pub mod iptables;
mod metrics;
pub mod migrate;
mod mode;
pub mod names;
pub mod nft;
pub mod objects;
pub mod plan;
mod rank;
pub mod scheduler;
mod sockets;
pub mod sync;
pub mod sysctl;
pub mod track;
