//! The patches of Services and pools. This module does no I/O.

pub(super) mod announcers;
pub(super) mod ownership;
pub(super) mod pool;
pub(super) mod service;
