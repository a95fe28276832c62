//! The result of a simulation, as it is printed in JSON and YAML.
//!
//! This module defines only the structure and the field names.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use crate::explain::report::Unknown;

/// The writes that the controllers would make, in steps.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Simulation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `Simulation`.
    pub kind: &'static str,
    /// One step for the initial state, and then one for each stage of each edit.
    pub steps: Vec<Step>,
    /// The gaps in the input, and their consequences.
    pub unknown: Vec<Unknown>,
}

/// A change, and the writes that the controllers would make after it.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Step {
    /// A description of the change.
    pub name: String,
    /// The writes, in a fixed order.
    pub writes: Vec<Write>,
    /// The cost of the writes.
    pub totals: Totals,
    /// Assumptions and side effects of the step.
    pub notes: Vec<String>,
}

/// A request that creates, updates or deletes an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Write {
    /// `Create`, `Update` or `Delete`.
    pub verb: &'static str,
    /// The kind of the object.
    pub kind: &'static str,
    /// Its namespace, which is empty for a cluster-scoped object.
    pub namespace: String,
    /// Its name. A name that the API server would generate is only an example.
    pub name: String,
    /// The Service that it is written for, as `namespace/name`.
    pub service: String,
    /// A summary of the change.
    pub message: String,
    /// One line for each endpoint that is added (`+`), removed (`-`) or changed (`~`).
    pub lines: Vec<String>,
    /// The size of the request's body, in bytes.
    pub bytes: usize,
    /// The size of the object in a watch event, in bytes.
    pub event_bytes: usize,
    /// The number of nodes whose proxy receives that watch event.
    pub nodes: usize,
}

/// The total cost of a step's writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Totals {
    /// The number of writes.
    pub writes: usize,
    /// The number of writes for each kind of object.
    pub by_kind: BTreeMap<&'static str, usize>,
    /// The number of bytes sent to the API server.
    pub bytes: usize,
    /// The number of watch events that the API server sends to nodes.
    pub events_to_nodes: usize,
    /// The total size of those events, in bytes.
    pub bytes_to_nodes: usize,
}

impl Totals {
    /// Sums the cost of these writes.
    #[must_use]
    pub fn of(writes: &[Write]) -> Self {
        let mut totals = Self { writes: writes.len(), ..Self::default() };
        for write in writes {
            *totals.by_kind.entry(write.kind).or_default() += 1;
            totals.bytes += write.bytes;
            totals.events_to_nodes += write.nodes;
            totals.bytes_to_nodes += write.event_bytes * write.nodes;
        }
        totals
    }
}
