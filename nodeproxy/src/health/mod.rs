//! What load balancers, the kubelet and people ask over HTTP: whether this proxy works, whether this node has endpoints of a
//! Service, metrics.
//!
//! Owns the ports and the state behind the answers. It decides nothing about rules.

mod compat;
mod listen;
mod ports;
mod routes;
mod server;
mod state;
mod thread;

pub use ports::{HealthPorts, Wanted};
pub use server::BindError;
pub use state::{Health, Shown};

#[allow(deprecated, reason = "released paths")]
pub use compat::{Servers, bind};
pub(crate) use routes::{IDENTITY, Routes};
pub(crate) use server::Server;
pub(crate) use thread::HealthThread;
