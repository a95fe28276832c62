//! Wraps [`service_client::source`] for the commands. It adds progress and notes when files are read, and queries by kind when a server is
//! read.

pub(crate) mod dump;
pub(crate) mod live;

pub(crate) use service_client::source::Item;
