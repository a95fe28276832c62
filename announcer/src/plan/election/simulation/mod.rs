//! Runs several elections on simulated links, and checks what their clients see.
//!
//! `world` is the network, `scenarios` has chosen faults, and `generated` has random topologies and faults.

mod generated;
mod scenarios;
mod world;
