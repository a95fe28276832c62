//! The harness of the system tests and the benchmarks. `tests/README.md` describes the layout of this crate. The *lab* is this project's
//! embedded API server.

pub mod case;
pub mod cli;
pub mod eventually;
pub mod faults;
pub mod measure;
pub mod replay;
pub mod require;
pub mod servers;
