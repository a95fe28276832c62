//! Netlink, the protocol in which the proxy and the announcer talk to the kernel.
//!
//! This crate has the socket and the encoding of messages, and makes no decisions about the content of rules. On systems other than Linux,
//! opening a socket fails.

#![cfg_attr(doc, doc(hidden))]

pub mod attributes;
pub mod expressions;
pub mod message;
pub mod nftables;
pub mod socket;
#[cfg_attr(not(target_os = "linux"), path = "system_unsupported.rs")]
mod system;
