//! Tests the rules of this crate against the recorded cases and the committed CRDs.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod definitions;
mod recorded;
