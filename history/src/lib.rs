//! Reads the history of Services from this program's log. The command `logs` and the web UI both show the result.
//!
//! ```text
//! files and streams -> logs -------+-> Line -> timeline -> one Service's timeline, or the outages of all Services
//! the web UI's buffer -> captured -+
//! ```
//!
//! `service-controllers-endpoints` writes the lines, and `report::format` in `service-controllers-runtime` defines their messages and fields.
//!
//! This crate is internal. The documented libraries are `service-api` and `service-allocators`.

#![cfg_attr(doc, doc(hidden))]

pub mod captured;
mod causes;
pub mod fit;
pub mod logfmt;
pub mod logs;
pub mod timeline;
