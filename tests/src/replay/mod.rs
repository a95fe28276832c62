//! The replayer. It reads a recorded case, sends its requests to a server over HTTP, and compares every response as
//! `tests/conformance/README.md` specifies. The replayer needs only a server's URL and a token, so it does not depend on the internals of
//! the lab.
//!
//! ```text
//! case ──> runner ──> http ──> server (lab, or any API server)
//!             │                   ▲
//!             ├─ matcher          └── proxy (counts writes) <── controllers
//!             └─ settle ── normalise, listing
//! ```

pub mod bindings;
pub mod cleanup;
pub mod diff;
pub mod intended_differences;
pub mod known_failures;
pub mod listing;
pub mod matcher;
pub mod normalise;
pub mod placeholder;
pub mod runner;
pub mod settle;
pub mod suite;
