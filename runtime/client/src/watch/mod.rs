//! Lists and watches that survive every failure.
//!
//! ```text
//! API server -> guard -> kube's watcher -> stream -> consumer
//! ```
//!
//! A component starts its watches in a [`set`], which supervises their tasks.
//! [`stream`] drives kube's watcher and retries after its errors. [`guard`] is a layer under that watcher, and handles
//! the cases that the watcher misses. [`health`] records which caches are stale and which kinds are not served. [`outage`] ends
//! backoffs early when the server returns. [`listing`] tells a consumer which of its cached objects a relist has shown to be gone.

mod backoffs;
mod bypass;
pub mod cache;
pub mod guard;
pub mod health;
mod line;
pub mod listing;
pub mod object;
pub mod outage;
#[cfg(test)]
mod protobuf_tests;
mod relist;
mod request;
pub mod set;
pub mod stream;
