//! Whole-system tests: recorded conformance cases, faults, the real kubectl.
//!
//! The library provides the *replayer*, which reads a recorded case, sends its requests to a server over real HTTP, and compares every
//! response as `tests/conformance/README.md` specifies. It does not depend on the lab's internals: it needs only a server's URL and a
//! token.
//!
//! ```text
//! case ──> replay ──> http ──> server (lab, or any API server)
//!             │                   ▲
//!             ├─ matcher          └── proxy (counts writes) <── controllers
//!             └─ settle ── normalise, unordered
//! ```

pub mod account;
pub mod api_server;
pub mod beside;
pub mod bindings;
pub mod browser;
pub mod case;
pub mod clean;
pub mod cluster;
pub mod crash;
pub mod crowd;
pub mod diff;
pub mod endpoints_seen;
pub mod eventually;
pub mod guide;
pub mod http;
pub mod intended;
pub mod known;
pub mod kubectl;
pub mod launch;
pub mod ledger;
pub mod listing;
pub mod load;
pub mod matcher;
pub mod matrix;
pub mod model;
pub mod normalise;
pub mod permissions;
pub mod person;
pub mod placeholder;
pub mod process;
pub mod proxy;
pub mod published;
pub mod real_server;
pub mod replay;
pub mod require;
pub mod seeds;
pub mod series;
pub mod settle;
pub mod suite;
pub mod tls;
pub mod transcript;
pub mod usage;
pub mod watching;
