//! The EndpointSlice controller: the pods of a Service become endpoints in slices (KEP-752).
//!
//! `plan` decides the writes from `inputs`, and `events` decides which Events to emit.

pub mod authors;
pub(crate) mod events;
pub(crate) mod explain;
pub mod inputs;
pub mod plan;
