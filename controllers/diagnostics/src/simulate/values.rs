//! Cluster IPs and node ports in a simulation's report.

use service_allocators::pools::Value;
use service_allocators::ranges::{Objects, Questions, Shown, survey};

use super::report::Write;
use crate::explain::related::Key;
use crate::explain::{Kind, Snapshot};

/// The write that allocates a value to a Service.
pub(super) fn allocation(snapshot: &Snapshot, (namespace, name): &Key, value: Value) -> Write {
    let (kind, what) = match value {
        Value::Address(_) => (Kind::IpAddress, "cluster IP"),
        Value::Port(_) => (Kind::NodePort, "node port"),
    };
    let how = if snapshot.related.example_values.contains(&value) { "example" } else { "requested" };
    Write {
        verb: "Create",
        kind: kind.name(),
        namespace: String::new(),
        name: value.to_string(),
        service: format!("{namespace}/{name}"),
        message: format!("{how} {what} for {namespace}/{name}"),
        lines: Vec::new(),
        bytes: 0,
        event_bytes: 0,
        nodes: 0,
    }
}

/// Services whose values no range has.
pub(super) fn notes(snapshot: &Snapshot) -> Option<String> {
    if !snapshot.knows_all_cidrs() {
        return None;
    }
    let objects = Objects {
        services: snapshot.accepted_services().map(|(_, service)| service.clone()).collect(),
        cidrs: snapshot.cidrs.clone(),
        port_ranges: snapshot.port_ranges.clone(),
        ..Objects::default()
    };
    let report = survey(&objects, &Questions::default());
    let outside = &report.outside;
    (outside.count > 0).then(|| format!("outside every range: {}", Shown(outside)))
}
