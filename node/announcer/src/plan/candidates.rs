//! Computes the *candidates* of an address, which are the nodes that may announce it, and sorts them by preference.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use service_allocators::load_balancer::{Advertisement, Labels};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::interfaces::AllowedInterfaces;
use super::model::{Candidate, NodeId};
use super::rank::Placement;

/// The fields of a Node that affect the election.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachedNode {
    pub id: NodeId,
    pub(crate) labels: Labels,
    pub(crate) addresses: Vec<IpAddr>,
    /// Whether the node's network is unavailable, or a label excludes the node from load balancers.
    pub(crate) is_excluded: bool,
    pub(crate) is_cordoned: bool,
    pub(crate) is_ready: bool,
}

/// The state of the best endpoint that a Service has on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EndpointState {
    /// The endpoint gets no new connections, but may still have established connections.
    NotServing,
    /// The pod serves, but none of the Service's ports leads to it, as after a port or a target port was renamed. Its established
    /// connections still work.
    LacksPorts,
    /// The endpoint is terminating, but still serving.
    Terminating,
    Ready,
}

impl EndpointState {
    /// Whether the endpoint can get new connections.
    pub(crate) fn serves(self) -> bool {
        self > Self::LacksPorts
    }
}

/// One of the Services that use an address.
#[derive(Debug)]
pub struct ServiceInputs<'a> {
    pub(crate) labels: &'a Labels,
    /// The best endpoint on each node, if the Service has `externalTrafficPolicy: Local`.
    pub local_endpoints: Option<BTreeMap<NodeId, EndpointState>>,
    /// Under that policy, the Service's ports for which each node has a serving endpoint. Nodes without any are omitted.
    pub served_ports: BTreeMap<NodeId, BTreeSet<&'a str>>,
}

/// Why no node may announce an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// The address belongs to the Node with this name.
    NodeAddress(String),
    NoAdvertisement,
    NoEligibleNode,
    /// No eligible node has a serving endpoint. `is_on_ineligible_node` is true if there is a serving endpoint on a node that may not
    /// announce the address.
    NoLocalEndpoint {
        is_on_ineligible_node: bool,
    },
}

/// The nodes that may announce an address, and what the election needs to know about them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Eligibility {
    /// The candidates, in order of preference.
    pub candidates: Vec<Candidate>,
    /// The interfaces that this node may use.
    pub(crate) interfaces: AllowedInterfaces,
    /// The health check node ports of the `Local` Services that have a ready endpoint on this node.
    pub(crate) health_checks: Vec<SocketAddr>,
    /// Whether some announcer had already announced the address when this process first saw it.
    pub(crate) was_announced: bool,
    /// Under the `Local` policy, the nodes that have an endpoint in any state. If several Services share the address, each node is listed
    /// with the worst endpoint state among those Services.
    pub(crate) local_endpoints: Option<BTreeMap<NodeId, EndpointState>>,
    /// The nodes that are not `Ready`, including those that are not candidates.
    pub(crate) unready_nodes: BTreeSet<NodeId>,
}

/// Returns the candidates for an address. `services` are the Services that use the address.
///
/// Addresses with the same `seed` get their candidates in the same order, so those addresses tend to be announced by the same node.
pub fn find_candidates<'a>(
    services: &[ServiceInputs<'_>],
    advertisements: &[Advertisement],
    nodes: impl Iterator<Item = &'a CachedNode>,
    (own_node, seed): (NodeId, u64),
) -> Result<Eligibility, Obstacle> {
    let applicable: Vec<_> = advertisements
        .iter()
        .filter(|advertisement| services.iter().any(|service| advertisement.selects_service(service.labels)))
        .collect();
    if applicable.is_empty() {
        return Err(Obstacle::NoAdvertisement);
    }
    let endpoints_on = |node: NodeId| {
        services.iter().filter_map(move |service| service.local_endpoints.as_ref()?.get(&node))
    };
    let mut interfaces = AllowedInterfaces::default();
    let mut selected = Vec::new();
    let mut unready_nodes = BTreeSet::new();
    for node in nodes {
        if !node.is_ready {
            unready_nodes.insert(node.id);
        }
        if node.is_excluded {
            continue;
        }
        let mut weight = None;
        for advertisement in
            applicable.iter().filter(|advertisement| advertisement.selects_node(&node.labels))
        {
            weight = Some(advertisement.weight(&node.labels).saturating_add(weight.unwrap_or(0)));
            if node.id == own_node {
                interfaces.automatic |= advertisement.interfaces().is_empty();
                interfaces.named.extend_from_slice(advertisement.interfaces());
            }
        }
        let Some(weight) = weight else { continue };
        let endpoints = endpoints_on(node.id).filter(|endpoint| endpoint.serves());
        let ready = endpoints.clone().filter(|endpoint| **endpoint == EndpointState::Ready).count();
        let placement = Placement {
            is_node_ready: node.is_ready,
            serves_most_ports: true,
            ready_services: ready.try_into().unwrap_or(u8::MAX),
            is_schedulable: !node.is_cordoned,
            weight,
        };
        let served_services = endpoints.count();
        selected.push((served_services, Candidate { node: node.id, placement }));
    }
    // The candidates are the nodes that can serve the most `Local` Services. They need not serve all of them, so a shared address stays
    // announced even if one of its Services has no endpoints.
    let most_served = selected.iter().map(|(served, _)| *served).max().ok_or(Obstacle::NoEligibleNode)?;
    if most_served == 0 && services.iter().all(|service| service.local_endpoints.is_some()) {
        // A pod that only lacks the ports keeps the address announced for its established connections. Every node with an endpoint is
        // then a candidate, because a move away from an unready pod would gain nothing.
        selected.retain(|(_, candidate)| endpoints_on(candidate.node).next().is_some());
        let mut endpoints = selected.iter().flat_map(|(_, candidate)| endpoints_on(candidate.node));
        if !endpoints.any(|endpoint| *endpoint == EndpointState::LacksPorts) {
            let is_on_ineligible_node = services
                .iter()
                .flat_map(|service| &service.local_endpoints)
                .any(|by_node| by_node.values().any(|endpoint| endpoint.serves()));
            return Err(Obstacle::NoLocalEndpoint { is_on_ineligible_node });
        }
    }
    let mut candidates: Vec<_> = selected
        .into_iter()
        .filter(|(served, _)| *served == most_served)
        .map(|(_, candidate)| candidate)
        .collect();
    rank_by_ports(&mut candidates, services);
    candidates.sort_by_cached_key(|candidate| {
        (Reverse(candidate.placement), xxh3_64_with_seed(&candidate.node.0.to_be_bytes(), seed))
    });
    let local_endpoints = local_endpoints(services);
    Ok(Eligibility { candidates, interfaces, local_endpoints, unready_nodes, ..Eligibility::default() })
}

/// Lowers the rank of the candidates that serve fewer ports than another. They remain candidates, because that other node may fail.
fn rank_by_ports(candidates: &mut [Candidate], services: &[ServiceInputs<'_>]) {
    let port_count = |candidate: &Candidate| -> usize {
        services
            .iter()
            .filter_map(|service| service.served_ports.get(&candidate.node))
            .map(BTreeSet::len)
            .sum()
    };
    let most = candidates.iter().map(port_count).max().unwrap_or(0);
    for candidate in candidates {
        candidate.placement.serves_most_ports = port_count(candidate) == most;
    }
}

fn local_endpoints(services: &[ServiceInputs<'_>]) -> Option<BTreeMap<NodeId, EndpointState>> {
    let by_service: Vec<_> = services.iter().flat_map(|service| &service.local_endpoints).collect();
    let worst = |node: &NodeId| {
        let endpoints = by_service.iter().map(|by_node| by_node.get(node).copied());
        (*node, endpoints.min().flatten().unwrap_or(EndpointState::NotServing))
    };
    (!by_service.is_empty())
        .then(|| by_service.iter().flat_map(|by_node| by_node.keys()).map(worst).collect())
}
