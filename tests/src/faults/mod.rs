//! Injects crashes, failed requests and random operations.

pub mod crash;
pub mod matrix;
pub mod model;
pub mod seeds;
