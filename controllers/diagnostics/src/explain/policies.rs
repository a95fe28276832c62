//! Finds the nodes that drop a Service's traffic because its traffic policy is `Local` and they have no local endpoint (KEP-2086,
//! KEP-1669).
//!
//! This module only reports those nodes. It does not program a proxy.

use std::collections::BTreeSet;

use service_api::service::{externally_accessible, spec_of};

use super::planned::Planned;
use super::report::{Many, PolicyFacts};
use super::snapshot::Snapshot;
use crate::cache::{Endpoint, Service};
use crate::text::Text;

/// The maximum number of nodes that are listed by name.
const MAX_NAMED: usize = 5;

/// Returns each `Local` traffic policy of a Service, with the nodes that drop traffic because of it.
pub(super) fn describe(
    snapshot: &Snapshot,
    service: &Service,
    planned: &Planned,
    use_stored_slices: bool,
) -> Vec<PolicyFacts> {
    let key = (service.namespace.to_string(), service.name.to_string());
    let Some(object) = snapshot.services.get(&key).filter(|_| service.selects_pods()) else {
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
    let used = nodes_with_usable_endpoints(planned, use_stored_slices);
    let all = &snapshot.index.nodes;
    policies
        .into_iter()
        .filter(|(_, local, _)| *local)
        .map(|(policy, _, traffic)| {
            let mut dropping: Vec<&Text> = all.keys().filter(|node| !used.contains(node)).collect();
            dropping.sort_unstable();
            let count = dropping.len();
            let message = if count == 0 {
                format!("{policy} is Local, and every node has an endpoint")
            } else {
                format!("{policy} is Local: traffic {traffic} is dropped on {count} of {} nodes", all.len())
            };
            PolicyFacts {
                policy,
                nodes_with_endpoints: used.len(),
                nodes_that_drop: Many {
                    count,
                    first: dropping.into_iter().take(MAX_NAMED).map(ToString::to_string).collect(),
                },
                message,
            }
        })
        .collect()
}

/// Returns the nodes that have a usable local endpoint. An endpoint is usable if it is ready, or if it is terminating but still serving.
///
/// If `use_stored_slices` is true, the stored slices are examined. Otherwise the planned slices are examined.
fn nodes_with_usable_endpoints(planned: &Planned, use_stored_slices: bool) -> BTreeSet<&Text> {
    let slices = planned
        .pairs
        .iter()
        .filter_map(|pair| if use_stored_slices { &pair.old } else { &pair.new }.as_ref());
    let serves = |endpoint: &&Endpoint| {
        endpoint.is_ready() || (endpoint.serving == Some(true) && endpoint.terminating == Some(true))
    };
    let endpoints = slices.flat_map(|slice| slice.endpoints.iter()).filter(serves);
    endpoints.filter_map(|endpoint| endpoint.node.as_ref()).collect()
}
