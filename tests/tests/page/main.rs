//! Tests the web UI, over HTTP and in a browser.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod browser;
mod permissions;
mod request_path;
mod routes;
mod secrets;
mod timeline;
mod viewer;
