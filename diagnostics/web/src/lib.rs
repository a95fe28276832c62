//! The web UI: maps of cluster IP and node port ranges, Services with their endpoints, and recent reconciles. The *lab* is this project's
//! embedded API server.
//!
//! ```text
//! API server -> follow (watches) -> cluster (objects) -> rows -> tables -> events, handlers -> browser
//! log lines  -> reconciles (buffer of recent lines) -----------------------> events, handlers
//! ```
//!
//! `access` authenticates browsers, and `static/` has the HTML, styles and scripts. The scripts only draw: usage, states and problems come
//! from `service_findings`.
//!
//! This crate owns the routes under `/page/` and their access control. It writes no objects, and it runs its watches only while a browser
//! is viewing the UI.

#![cfg_attr(doc, doc(hidden))]

mod access;
mod assets;
mod cluster;
mod events;
mod follow;
mod handlers;
mod history;
mod hooks;
mod kinds;
pub mod lines;
mod live;
mod reconciles;
mod redact;
mod rejection;
mod routes;
mod rows;
mod run;
mod shared_report;
mod state;
mod tables;
mod view;
mod web_ui;

pub use self::hooks::{Authorizer, Explainer};
pub use self::{
    reconciles::Reconciles, rejection::Rejection, state::Settings, view::SliceLimits, web_ui::WebUi,
};

/// The URL path prefix of the web UI.
pub const ROOT: &str = "/page";

#[cfg(test)]
mod tests;
