//! Connections, lists, watches and retries against a Kubernetes API server.
//!
//! Every consumer (controllers, node proxy, web UI, commands) reaches the API server through this crate. It makes no
//! decision about Services.

pub mod api;
pub mod backoff;
pub mod bounded;
pub mod cause;
pub mod connect;
pub mod deadline;
pub mod error;
pub mod keys;
pub mod leadership;
pub mod metrics;
pub mod objects;
pub mod retry;
pub mod source;
pub mod status;
pub mod text;
pub mod watch;
