//! Kubernetes objects for one-off commands, from files or from an API server.
//!
//! Objects reach the caller's callback (the sink) one at a time, as JSON, so memory does not grow with the input. The data flows through
//! these modules:
//!
//! ```text
//! files -> stream -> {json, yaml} -> piece -> {block, library} -> collect -> sink
//! |---- one thread splits -------|   |--- all cores parse ----|   |- the caller -|
//! ```
//!
//! The `live` module reads lists from an API server, and passes their pages through the same steps. Nothing here applies defaults to an
//! object or validates it.

mod block;
mod collect;
mod error;
mod files;
mod head;
mod json;
mod kustomization;
mod library;
mod limits;
mod live;
mod locate;
mod parallel;
mod piece;
mod stream;
mod summary;
#[cfg(test)]
mod tests;
mod yaml;

pub use collect::{Item, OwnedItem, Sink};
pub use error::{DumpError, printable};
pub use files::{Options, open_text, read, read_bytes, read_with};
pub use kustomization::{Kustomization, kustomizations, top_level};
pub use live::{FetchError, Fetched, Query, fetch};
pub use summary::{Summary, Unread, UnreadCause};
