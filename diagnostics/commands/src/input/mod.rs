//! Kubernetes objects for one-off commands, from files or from an API server.
//!
//! Objects reach the caller's callback (the sink) one at a time, as JSON, so memory does not grow with the input. The data flows through
//! these modules:
//!
//! ```text
//! files -> stream -> {json, yaml} -> piece -> library -> collect -> sink
//! |----- one thread splits -----|    |all cores parse|   |- the caller -|
//! ```
//!
//! The `live` module reads lists from an API server, and passes their pages through the same steps. Nothing here applies defaults to an
//! object or validates it.

mod collect;
mod error;
mod files;
mod head;
mod json;
mod kustomization;
mod library;
mod limits;
mod live;
mod load;
mod parallel;
mod piece;
mod stream;
mod summary;
#[cfg(test)]
mod tests;
mod yaml;

pub use collect::{Item, OwnedItem, Sink};
pub use error::DumpError;
pub use files::{Options, open_text, read};
pub(crate) use files::{read_bytes, read_with};
pub(crate) use kustomization::top_level;
pub use kustomization::{Kustomization, kustomizations};
pub use live::{FetchError, Fetched, Query, fetch};
pub use load::fetch_all;
pub(crate) use load::read_all;
pub use summary::{Summary, Unread, UnreadCause};
