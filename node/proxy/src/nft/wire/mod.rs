//! The netlink encoding in which the kernel's nf_tables receives and reports a table.
//!
//! This module translates between the model and the kernel's instructions. It makes no decisions about the content of rules.

mod decode;
mod digest;
mod elements;
mod encode;
mod expr;
#[cfg(test)]
mod fuzz_tests;
mod set_names;
mod shared;
mod slots;
mod snapshot;

pub use snapshot::Snapshot;

pub(crate) use decode::is_our_table;
pub(crate) use elements::raw_element;
pub(crate) use encode::{container_key_type, encode, encode_trial, fields_type};
pub(crate) use expr::lower_step;
pub(crate) use set_names::AnonymousSetNames;
pub(crate) use snapshot::KernelChain;
