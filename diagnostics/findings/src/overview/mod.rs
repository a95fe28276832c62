//! Every range, pool and used value of a cluster, for the web UI to draw.
//!
//! The module only arranges results. The counts and violations are those of `ranges`, the bands and states are those of `explain`,
//! and the states of reservations are those of `check`.

mod count;
mod pools;
mod ranges;
mod reservations;
#[cfg(test)]
mod tests;
mod values;

use serde::Serialize;
use service_allocators::NodePortRange;
use service_allocators::ranges::ReportOptions;
use service_client::objects::ObjectKind;

use crate::explain::Balancers;
use crate::explain::capacity::EmptySharedRange;
use crate::explain::origin::Origins;
use crate::explain::{Snapshot, Subject};
use crate::ranges::Input;
use crate::ranges::report::FullReport;

/// The ranges, pools and values of a cluster.
#[derive(Debug, Serialize)]
pub struct Overview {
    ranges: Vec<ranges::Range>,
    pools: Vec<pools::Pool>,
    /// The values that are in use or withheld, in ascending order.
    values: Vec<values::Entry>,
    #[serde(rename = "emptySharedRanges")]
    empty_shared_ranges: Vec<EmptySharedRange>,
    /// The assumptions of the report, and what it could not check.
    notes: Vec<String>,
}

impl Overview {
    /// Builds the overview at `now`, in seconds since 1970. `node_ports` is the API server's range.
    #[must_use]
    pub fn of(input: Input, node_ports: NodePortRange, now: i64) -> Self {
        let report = FullReport::of(
            &input,
            &ReportOptions { node_ports, now, shown: usize::MAX, ..ReportOptions::default() },
        );
        let Input {
            objects,
            node_ports: port_objects,
            pools,
            namespaces,
            is_range_assumed,
            webhook_problem,
            ..
        } = input;
        let installation = pools::Installation { is_range_assumed, webhook_problem };

        let mut snapshot = Snapshot::of_server(Subject::All);
        for kind in [ObjectKind::Services, ObjectKind::Cidrs] {
            snapshot.mark_known(kind);
        }
        (snapshot.cidrs, snapshot.port_ranges, snapshot.pools) =
            (objects.cidrs, objects.port_ranges, objects.pools);
        (snapshot.related.node_ports, snapshot.related.pools, snapshot.now) = (Some(node_ports), pools, now);
        for namespace in namespaces {
            let (name, labels) = (namespace.metadata.name, namespace.metadata.labels);
            snapshot.related.namespace_labels.insert(name.unwrap_or_default(), labels.unwrap_or_default());
        }
        for service in objects.services {
            let (namespace, name) = (service.metadata.namespace.clone(), service.metadata.name.clone());
            snapshot.services.insert((namespace.unwrap_or_default(), name.unwrap_or_default()), service);
        }
        let addresses = objects.addresses.into_iter().flatten();
        snapshot.addresses.extend(
            addresses.filter_map(|object| Some((object.metadata.name.as_ref()?.parse().ok()?, object))),
        );
        snapshot.node_ports.extend(
            port_objects.into_iter().filter_map(|object| Some((object.metadata.name.clone()?, object))),
        );

        let (origins, balancers) = (Origins::new(&snapshot), Balancers::new(&snapshot, now));
        let values = values::all(&snapshot, &origins, &balancers.allocator, &report);
        Self {
            ranges: ranges::all(&snapshot, &origins, &balancers.allocator, &report, &values),
            pools: pools::all(&snapshot, &origins, &balancers.allocator, &report, &installation),
            values: values.0.into_values().collect(),
            empty_shared_ranges: report.empty_shared_ranges,
            notes: report.ranges.notes,
        }
    }
}
