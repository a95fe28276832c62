//! The netlink encoding in which the kernel's nf_tables receives and reports a table.
//!
//! This module translates between the model and the kernel's instructions, and owns the socket. The message format comes from
//! `netlink-bindings`, which is generated from the kernel's specifications. This module makes no decisions about the content of rules.

pub(crate) mod attributes;
mod batch;
mod decode;
mod digest;
mod elements;
mod encode;
mod expr;
#[cfg(test)]
mod fuzz;
mod instructions;
mod shared;
mod slots;
mod snapshot;
mod socket;
#[cfg_attr(not(target_os = "linux"), path = "system_unsupported.rs")]
mod system;

pub use snapshot::Snapshot;
pub use socket::SocketError;

pub(crate) use batch::{APPEND, AnonymousSetNames, Batch, CREATE, Kind, message, of_family};
pub(crate) use decode::{generation_of, is_our_table};
pub(crate) use elements::{RawVerdict, address_bytes, raw_element};
pub(crate) use encode::{container_key_type, encode, encode_trial, fields_type};
pub(crate) use expr::family_number;
pub(crate) use expr::lower_step;
pub(crate) use snapshot::KernelChain;
pub(crate) use socket::Socket;
