//! The HTTP endpoints for load balancers, the kubelet and administrators: the proxy's health, the number of a Service's endpoints on this
//! node, and metrics.
//!
//! This module owns the ports and the state behind the responses. It makes no decisions about rules.

mod listen;
mod ports;
mod routes;
mod server;
mod state;
mod thread;

pub use ports::DesiredPort;
pub(crate) use ports::HealthPorts;
pub use server::BindError;
pub(crate) use state::Health;

pub(crate) use routes::{IDENTITY, Routes};
pub(crate) use server::Server;
pub(crate) use thread::HealthThread;
