//! Explains a NodePortRange or a ServicePool: how many of its values are free.

use schemars::JsonSchema;
use serde::Serialize;
use service_client::objects::ObjectKind;

use super::Settings;
use super::capacity::Usage;
use super::finding::Finding;
use super::findings::{Lookup, overlaps, service_pools};
use super::report::{API_VERSION, Unknown};
use super::reservations::{Reservations, Reserved};
use super::snapshot::Snapshot;

/// The kinds of objects that are needed to count the usage of ranges and pools.
pub const USAGE_KINDS: [ObjectKind; 6] = [
    ObjectKind::Services,
    ObjectKind::Addresses,
    ObjectKind::Cidrs,
    ObjectKind::NodePorts,
    ObjectKind::NodePortRanges,
    ObjectKind::Pools,
];

/// The usage of a NodePortRange or a ServicePool.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RangeExplanation {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `RangeExplanation`.
    pub kind: &'static str,
    /// The name of the range or pool.
    pub name: String,
    /// Its findings, the most severe first.
    pub findings: Vec<Finding>,
    /// The usage of each kind of value that it has. Empty if it has no usable value, or if the Services are unknown.
    pub usage: Vec<Usage>,
    /// For a pool that only reserves, a sentence about each reservation.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reservations: Vec<String>,
    /// The kinds of objects that could not be read.
    pub unknown: Vec<Unknown>,
}

/// The names of all NodePortRanges or ServicePools.
pub(super) fn names(snapshot: &Snapshot, kind: ObjectKind) -> Vec<String> {
    if kind == ObjectKind::Pools {
        snapshot.pools.iter().filter_map(|pool| pool.metadata.name.clone()).collect()
    } else {
        let ports = snapshot.tracker(&snapshot.server_range()).ledger.ports;
        ports.named_ranges().chain(ports.deleting_ranges()).map(|(name, ..)| name.to_owned()).collect()
    }
}

/// Explains a NodePortRange or a ServicePool, if it exists. The API server's own range has the name `kubernetes`.
#[must_use]
pub fn range(
    snapshot: &Snapshot,
    kind: ObjectKind,
    name: &str,
    settings: &Settings,
) -> Option<RangeExplanation> {
    let name = names(snapshot, kind).into_iter().find(|candidate| candidate == name)?;
    let lookup = Lookup::new(snapshot, settings.now, false);
    let mut usage = lookup.origins.usage();
    usage.retain(|usage| {
        usage.kind == kind.name() && usage.name == name && snapshot.knows(ObjectKind::Services)
    });

    let faults = service_pools::check(&lookup)
        .into_iter()
        .chain(overlaps::check(snapshot))
        .chain(lookup.origins.shortages().into_iter().filter(|_| snapshot.knows(ObjectKind::Services)))
        .filter(|(id, _)| id.kind == kind.name() && id.key.1 == name);
    let mut findings: Vec<Finding> = faults.map(|(_, finding)| finding).collect();
    findings.sort_by_cached_key(Finding::rank);

    let reserving = (snapshot.pools.iter())
        .find(|pool| kind == ObjectKind::Pools && pool.metadata.name.as_ref() == Some(&name))
        .filter(|pool| pool.purpose().only_reserves());
    let reserved = reserving.map_or_default(|pool| {
        Reservations::new(&lookup.origins, &lookup.balancers.allocator, None).of_service_pool(pool)
    });
    let describe = |Reserved { value, service: (namespace, name), state, .. }| {
        let state =
            if snapshot.knows(ObjectKind::Services) { format!(", which {state}") } else { String::new() };
        format!("{value} is reserved for Service {namespace}/{name}{state}.")
    };

    let missing = snapshot.missing().filter(|(kind, _)| USAGE_KINDS.contains(kind));
    let unknown = missing.map(|(kind, why)| Unknown::of_kind(kind, why)).collect();
    Some(RangeExplanation {
        api_version: API_VERSION,
        kind: "RangeExplanation",
        name,
        findings,
        usage,
        reservations: reserved.into_iter().map(describe).collect(),
        unknown,
    })
}
