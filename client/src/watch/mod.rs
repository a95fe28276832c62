//! Lists and watches that survive every failure.
//!
//! ```text
//! API server -> guard -> kube's watcher -> stream -> consumer
//! ```
//!
//! [`stream`] drives kube's watcher and retries after its errors. [`guard`] is a layer under that watcher, and handles
//! what the watcher overlooks. [`health`] records which caches are stale and which kinds are not served. [`outage`] ends
//! backoffs early when the server returns.

mod backoffs;
mod bypass;
pub mod cache;
pub mod guard;
pub mod health;
mod line;
pub mod object;
pub mod outage;
#[cfg(test)]
mod protobuf_tests;
mod request;
pub mod stream;
