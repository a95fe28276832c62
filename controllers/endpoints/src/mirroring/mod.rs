//! The mirroring controller: the Endpoints of a Service without a selector become slices.

pub mod plan;
