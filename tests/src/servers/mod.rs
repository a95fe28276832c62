//! Starts the servers and processes that a test needs, and sends requests to them.

pub mod account;
pub mod api_server;
pub(crate) mod error_responses;
pub mod external_controllers;
pub mod http;
pub mod invariants;
pub mod lab;
pub mod launch;
pub mod permissions;
pub mod process;
pub mod proxy;
pub mod real_server;
pub(crate) mod relay;
pub mod tls;
