//! Tests the rules of this crate against responses that were recorded from kube-apiserver, and against the committed CRDs.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod definitions;
mod recorded;
