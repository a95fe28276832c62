//! Lists and watches that survive every failure.
//!
//! [`stream`] drives kube's watcher and backs off. [`guard`] handles what that watcher overlooks. [`health`] records which
//! caches are stale and which kinds are not served. [`outage`] ends backoffs early when the server returns.

mod bypass;
pub mod guard;
pub mod health;
mod lines;
pub mod object;
pub mod outage;
#[cfg(test)]
mod protobuf_tests;
mod request;
pub mod stream;
