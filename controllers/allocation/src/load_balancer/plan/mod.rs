//! The patches of Services and pools. Pure.

pub(super) mod ownership;
pub(super) mod pool;
pub(super) mod service;
