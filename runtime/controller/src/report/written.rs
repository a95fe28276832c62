//! The record of a successful write, for the log and the traces.

use std::time::Duration;

use service_client::api::Verb;
use service_client::objects::ObjectKind;

/// A successful write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The API verb.
    pub verb: Verb,
    /// The resource of the written object.
    pub resource: ObjectKind,
    /// The name of the written object.
    pub name: String,
    /// The resource version before the write, if the object existed and its version is known.
    pub before: Option<u64>,
    /// The resource version after the write, if the response included it.
    pub after: Option<u64>,
    /// For a slice, the number of its endpoints after the write.
    pub endpoints: Option<usize>,
    /// The position among the writes of the reconcile, starting at 0.
    pub index: u64,
    /// How long after the start of the reconcile it was sent.
    pub sent: Duration,
    /// How long the response took.
    pub took: Duration,
}
