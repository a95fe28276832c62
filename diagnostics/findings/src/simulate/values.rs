//! Cluster IPs and node ports in a simulation's report.

use service_allocators::pools::Value;
use service_allocators::ranges::{ListDisplay, Objects, ReportOptions, report};
use service_client::objects::ObjectKind;

use super::report::Write;
use crate::explain::Snapshot;
use crate::explain::related::Key;

/// Returns the write that allocates a cluster IP or a node port to a Service.
pub(super) fn allocation(snapshot: &Snapshot, (namespace, name): &Key, value: Value) -> Write {
    let (kind, noun) = match value {
        Value::Address(_) => (ObjectKind::Addresses, "cluster IP"),
        Value::Port(_) => (ObjectKind::NodePorts, "node port"),
    };
    let origin = if snapshot.related.example_values.contains(&value) { "example" } else { "requested" };
    Write {
        verb: "Create",
        kind: kind.name(),
        name: value.to_string(),
        service: format!("{namespace}/{name}"),
        message: format!("{origin} {noun} for {namespace}/{name}"),
        ..Write::default()
    }
}

/// Returns notes about the Services, pools and reservations that are outside every range.
pub(super) fn notes(snapshot: &Snapshot) -> Vec<String> {
    let (knows_cidrs, server_range) = (snapshot.knows_all_cidrs(), snapshot.server_range());
    if !knows_cidrs && server_range.is_guess() {
        return Vec::new();
    }
    let objects = Objects {
        services: snapshot.accepted_services().map(|(_, service)| service.clone()).collect(),
        cidrs: if knows_cidrs { snapshot.cidrs.clone() } else { Vec::new() },
        port_ranges: snapshot.port_ranges.clone(),
        pools: snapshot.pools.clone(),
        ..Objects::default()
    };
    let node_ports = server_range.ports;
    let report = report(&objects, &ReportOptions { node_ports, ..ReportOptions::default() });
    let mut notes = Vec::new();
    if report.outside.count > 0 {
        notes.push(format!("outside every range: {}", ListDisplay(&report.outside)));
    }
    for pool in &report.pools {
        notes.extend(pool.faults.iter().map(|fault| format!("ServicePool {}: {fault}", pool.name)));
    }
    notes
}
