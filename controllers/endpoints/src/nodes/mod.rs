//! What the EndpointSlice controller does about Nodes that are cut off, dead or missing from the cache.

pub(crate) mod kept;
pub(crate) mod silent;
pub(crate) mod stale;
