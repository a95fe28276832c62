//! The usage of the ranges and pools, as `ranges` prints it and the web UI draws it.

mod input;
pub mod report;

pub use self::input::Input;
