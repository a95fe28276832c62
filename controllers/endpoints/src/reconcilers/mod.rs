//! The `reconcile` function of each controller.

pub(crate) mod endpoints;
pub(crate) mod endpointslice;
pub(crate) mod mirroring;
