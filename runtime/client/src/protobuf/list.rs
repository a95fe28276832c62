//! A page of a list of any kind.

use bytes::Bytes;
use prost::Message;

/// A page of a list. The items stay encoded, so that a malformed item does not affect the other items.
#[derive(Message)]
pub(crate) struct List {
    #[prost(message, required, tag = 1)]
    pub(crate) metadata: ListMeta,
    #[prost(bytes = "bytes", repeated, tag = 2)]
    pub(crate) items: Vec<Bytes>,
}

#[derive(Message)]
pub(crate) struct ListMeta {
    #[prost(string, tag = 2)]
    pub(crate) resource_version: String,
    #[prost(string, tag = 3)]
    pub(crate) r#continue: String,
}
