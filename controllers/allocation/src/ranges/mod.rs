//! The controllers of NodePortRanges and ServicePools: finalizers, conditions, and usage.

pub(crate) mod plan;
pub(crate) mod pools;
pub(crate) mod reconcile;
