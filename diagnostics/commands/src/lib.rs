//! The commands that read a cluster, files or a log, and print a result: `check`, `explain`, `simulate`, `probe`, `verify`, `ranges` and
//! `logs`. Each is a module with its flags in `args`, and a function `run`. [`shadow`] is the comparison behind `diff` and shadow mode.
//!
//! The findings are computed in `service-findings`, and the history in `service-history`. This crate does their I/O.

#![cfg_attr(doc, doc(hidden))]

pub mod check;
pub mod cluster;
mod components;
pub mod explain;
pub mod flags;
pub mod input;
mod installation;
pub mod logs;
pub mod output;
pub mod paint;
pub mod probe;
pub mod progress;
pub mod ranges;
pub mod shadow;
pub mod simulate;
pub mod verify;
pub mod wrap;
