//! The lab's API machinery: schemas, decoding (JSON, YAML, protobuf), field ownership and the four patch types.
//!
//! The crate is pure: the caller supplies the field manager and the time. Storage, HTTP, defaulting and validation belong
//! to the API server.
//!
//! ```text
//! patch -> managed_fields -> decode -> protobuf -> schema
//! ```
//!
//! This crate is internal. The documented libraries are `service-api` and `service-allocators`.

#![cfg_attr(doc, doc(hidden))]

pub mod decode;
pub mod managed_fields;
pub mod patch;
pub mod protobuf;
pub mod schema;
