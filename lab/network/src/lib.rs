//! Network namespaces for the lab's nodes and pods. Linux only.
//!
//! This crate manages a lab's network namespaces and links, the lab's DNS server and the servers in the lab's pods. It watches pods through
//! [`service_lab_apiserver::local`]. It does not program the packet rules for Services. The Service proxy does that, and the caller runs
//! the proxy in each node's namespace.
//!
//! ```text
//! host (192.168.10.50) -- bridge -- node (192.168.10.20) -- veth -- pod (10.244.1.2)
//!                               \-- node (192.168.10.21) -- veth -- pod (10.244.2.2)
//! ```

#![cfg_attr(doc, doc(hidden))]
#![cfg(target_os = "linux")]

pub mod agnhost;
mod container;
mod dns;
mod error;
mod exec;
mod fabric;
mod follow;
mod forward;
mod gateway;
mod layout;
mod leftovers;
mod links;
mod log;
mod namespace;
pub mod nslookup;
mod parameters;
mod probe;
mod process;
mod program;
mod proxy;
mod requests;
mod sandbox;
mod sctp;
mod server;
mod service_links;
mod serving;
mod spdy;
#[cfg(test)]
mod testing;
mod upload;
pub mod wget;

pub use error::NetworkError;
pub use fabric::{Fabric, Settings};
pub use follow::{Pods, follow};
pub use layout::NodeAddresses;
pub use namespace::Namespace;
pub use sandbox::init;
pub use server::Termination;

use service_tls::unverified as tls;
