//! The three controllers. Each begins with what it watches, and then has its `reconcile` function.

pub(crate) mod endpoints;
pub(crate) mod endpointslice;
pub(crate) mod mirroring;
