//! The API machinery of the lab, which is this project's simulated Kubernetes cluster: schemas, decoding (JSON, YAML, protobuf), field
//! ownership and the four patch types.
//!
//! The crate does no I/O and reads no clock, so the caller supplies the field manager and the time. Storage, HTTP, defaulting and
//! validation belong to the API server.
//!
//! Each module depends only on the modules to its right:
//!
//! ```text
//! patch -> managed_fields -> decode -> protobuf -> schema
//! ```

#![cfg_attr(doc, doc(hidden))]

pub mod decode;
pub mod managed_fields;
pub mod patch;
pub mod protobuf;
pub mod schema;
