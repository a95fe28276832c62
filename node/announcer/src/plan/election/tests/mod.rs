//! Runs several elections on simulated links, and checks what their clients see.
//!
//! `world` simulates the network, `scenarios` tests specific faults, and `generated` tests random topologies and faults.

mod generated;
mod scenarios;
mod world;
