//! Wraps [`service_client::source`] for the commands. [`dump`] reads files and shows progress and notes. [`live`] queries an API server by
//! kind.

pub(crate) mod dump;
pub(crate) mod live;

pub(crate) use service_client::source::Item;
