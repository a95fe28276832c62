//! The Endpoints controller: it maintains the legacy object that lists a Service's pods, grouped by their ports.

pub mod plan;
