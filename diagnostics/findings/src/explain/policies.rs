//! Finds the nodes that drop a Service's traffic because its traffic policy is `Local` and they have no local endpoint (KEP-2086,
//! KEP-1669).
//!
//! This module only reports those nodes. It does not program a proxy.

use std::collections::{BTreeMap, BTreeSet};

use service_api::service::{externally_accessible, spec_of};
use service_client::text::Text;
use service_endpoints::objects::{Endpoint, Service};

use super::planned::Planned;
use super::report::{PolicySummary, TruncatedList};
use super::snapshot::Snapshot;

/// The maximum number of nodes that are listed by name.
const MAX_NAMED: usize = 5;

/// Returns each `Local` traffic policy of a Service, with the nodes that drop traffic because of it.
pub(super) fn describe(
    snapshot: &Snapshot,
    service: &Service,
    planned: &Planned,
    use_stored_slices: bool,
) -> Vec<PolicySummary> {
    let key = (service.namespace.to_string(), service.name.to_string());
    let Some(object) = snapshot.services.get(&key).filter(|_| service.selects_pods() && !service.headless)
    else {
        return Vec::new();
    };
    let spec = spec_of(object);
    let is_local = |policy: &Option<String>| policy.as_deref() == Some("Local");
    let external = is_local(&spec.external_traffic_policy) && externally_accessible(spec);
    let policies = [
        ("internalTrafficPolicy", is_local(&spec.internal_traffic_policy), "to the cluster IP"),
        ("externalTrafficPolicy", external, "from outside the cluster"),
    ];
    if !policies.iter().any(|(_, local, _)| *local) {
        return Vec::new();
    }
    let by_port = serving_nodes_by_port(service, planned, use_stored_slices);
    let used: BTreeSet<&Text> = by_port.iter().flatten().copied().collect();
    let drops = |node: &&Text| used.is_empty() || by_port.iter().any(|nodes| !nodes.contains(node));
    let all = &snapshot.index.nodes;
    policies
        .into_iter()
        .filter(|(_, local, _)| *local)
        .map(|(policy, _, traffic)| {
            let mut dropping: Vec<&Text> = all.keys().filter(drops).collect();
            dropping.sort_unstable();
            let count = dropping.len();
            let message = if count == 0 {
                format!("{policy} is Local, and every node has an endpoint")
            } else {
                format!("{policy} is Local: traffic {traffic} is dropped on {count} of {} nodes", all.len())
            };
            PolicySummary {
                policy,
                nodes_with_endpoints: used.len(),
                nodes_that_drop: TruncatedList {
                    count,
                    first: dropping.into_iter().take(MAX_NAMED).map(ToString::to_string).collect(),
                },
                message,
            }
        })
        .collect()
}

/// Returns the nodes that have a usable endpoint, for each port and IP family. An endpoint is usable if it is ready, or if it is terminating
/// but still serving. A port without any usable endpoint is omitted, because it fails under either policy.
///
/// If `use_stored_slices` is true, the stored slices are examined. Otherwise the planned slices are examined.
fn serving_nodes_by_port<'a>(
    service: &Service,
    planned: &'a Planned,
    use_stored_slices: bool,
) -> Vec<BTreeSet<&'a Text>> {
    let slices = planned
        .pairs
        .iter()
        .filter_map(|pair| if use_stored_slices { &pair.old } else { &pair.new }.as_ref());
    let serves = |endpoint: &&Endpoint| {
        endpoint.is_ready() || (endpoint.serving != Some(false) && endpoint.terminating == Some(true))
    };
    let mut by_port: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for slice in slices.filter(|slice| service.slice_families().contains(&slice.family)) {
        for port in slice.ports.iter().filter(|port| port.port.is_some()) {
            if service.ports.iter().any(|own| own.name == port.name && own.protocol == port.protocol) {
                for endpoint in slice.endpoints.iter().filter(serves) {
                    by_port.entry((slice.family.name(), &port.name)).or_default().extend(&endpoint.node);
                }
            }
        }
    }
    by_port.into_values().collect()
}
