//! The commands' view of [`service_client::source`]: progress and notes for files, queries by kind for servers.

pub(crate) mod dump;
pub(crate) mod live;

pub(crate) use service_client::source::Item;
