//! The EndpointSlice, Endpoints and EndpointSlice mirroring controllers, and the health controller.
//!
//! Each controller is a folder with a `controller.rs` and a pure `plan`, which the diagnostics call too. The first three share the other
//! folders, each of which uses only those above it:
//!
//! | Folder | Holds |
//! | --- | --- |
//! | `objects` | The compact form of each Kubernetes object |
//! | `cache` | Those objects, their indexes, and the rules by which a pod becomes an endpoint |
//! | `requests` | The bodies and the order of writes |
//! | `key_state` | What one controller remembers about one Service |
//! | `log` | The history of each Service, and whether it is up |
//! | `state` | All of that behind one lock, and the handlers of the watches |
//! | `context` | The API client, and the reads and writes that several controllers make |
//! | `nodes` | The handling of Nodes that are cut off or dead |
//!
//! `docs/ARCHITECTURE.md` follows a pod event to its write.

#![cfg_attr(doc, doc(hidden))]

pub mod cache;
mod context;
pub mod endpoints;
pub mod endpointslice;
pub mod health;
mod key_state;
mod log;
pub mod mirroring;
mod nodes;
pub mod objects;
pub mod requests;
mod sockets;
mod start;
mod state;
#[cfg(test)]
mod tests;

pub use start::EndpointControllers;
