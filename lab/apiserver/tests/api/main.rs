//! Tests the API's verbs against an in-process lab: the behaviour that clients may rely on for every kind.

#![allow(clippy::unwrap_used, clippy::panic, clippy::missing_panics_doc, missing_docs, unreachable_pub)]

mod admission;
mod clients;
mod collecting;
mod defaults;
mod deletes;
mod lists;
mod reviews;
mod stored;
mod support;
mod truth;
mod watches;
mod writes;
