//! How a running process is observed: logging, traces, and the authenticated port for health and metrics.
//!
//! The controllers decide what to report; this crate formats, serves and exports it. The *lab* is this project's embedded API server.

#![cfg_attr(doc, doc(hidden))]

pub mod admin;
pub mod args;
mod expiry_metrics;
pub mod levels;
mod logfmt;
pub mod otlp;
pub mod process_metrics;
pub mod stderr;
pub mod trace;
