//! Reads the history of Services from this program's log. The command `logs` and the web UI both show the result.
//!
//! ```text
//! files and streams -> logs -------+-> Line -> timeline -> one Service's timeline, or the outages of all Services
//! the web UI's buffer -> captured -+
//! ```
//!
//! `service-endpoints` writes the lines, and `report::format` in `service-controller` defines their messages and fields.

#![cfg_attr(doc, doc(hidden))]

pub mod captured;
pub mod fit;
pub mod logs;
pub mod timeline;
