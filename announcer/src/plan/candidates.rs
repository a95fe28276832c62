//! Decides which nodes may announce an address, and in which order they try.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use service_allocators::load_balancer::{Advertisement, Labels};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::interfaces::Allowed;
use super::model::{Candidate, NodeId};

/// What matters of a Node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeFacts {
    pub(crate) id: NodeId,
    pub(crate) labels: Labels,
    pub(crate) addresses: Vec<IpAddr>,
    /// Its network is unavailable, or a label excludes it from load balancers.
    pub(crate) is_excluded: bool,
    pub(crate) is_cordoned: bool,
}

/// The best endpoint of a Service on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Endpoint {
    /// It is terminating, but still serves.
    Terminating,
    Ready,
}

/// One of the Services that have an address.
#[derive(Debug)]
pub(crate) struct User<'a> {
    pub(crate) labels: &'a Labels,
    /// The nodes of its endpoints, if it has `externalTrafficPolicy: Local`.
    pub(crate) local_endpoints: Option<BTreeMap<NodeId, Endpoint>>,
}

/// Why no node may announce an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// It belongs to the Node of this name.
    NodeAddress(String),
    NoAdvertisement,
    NoEligibleNode,
    NoLocalEndpoint,
}

/// Who may announce an address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Eligible {
    /// In order of preference.
    pub(crate) candidates: Vec<Candidate>,
    /// The interfaces that this node may use.
    pub(crate) interfaces: Allowed,
}

/// The candidates for an address. Addresses with the same `seed` have the same order, so they tend to stay together.
pub(crate) fn eligible<'a>(
    users: &[User<'_>],
    advertisements: &[Advertisement],
    nodes: impl Iterator<Item = &'a NodeFacts>,
    (own, seed): (NodeId, u64),
) -> Result<Eligible, Obstacle> {
    let applying: Vec<_> = advertisements
        .iter()
        .filter(|one| users.iter().any(|user| one.selects_service(user.labels)))
        .collect();
    if applying.is_empty() {
        return Err(Obstacle::NoAdvertisement);
    }
    let (mut interfaces, mut selected) = (Allowed::default(), Vec::new());
    for node in nodes.filter(|node| !node.is_excluded) {
        let mut weight = None;
        for advertisement in applying.iter().filter(|one| one.selects_node(&node.labels)) {
            weight = Some(advertisement.weight(&node.labels).saturating_add(weight.unwrap_or(0)));
            if node.id == own {
                interfaces.automatic |= advertisement.interfaces().is_empty();
                interfaces.named.extend_from_slice(advertisement.interfaces());
            }
        }
        selected.extend(weight.map(|weight| (node, weight, local_score(users, node.id))));
    }
    let best = selected.iter().map(|(_, _, score)| *score).max().ok_or(Obstacle::NoEligibleNode)?;
    if best == (0, 0) && users.iter().all(|user| user.local_endpoints.is_some()) {
        return Err(Obstacle::NoLocalEndpoint);
    }
    selected.retain(|(_, _, score)| *score == best);
    selected.sort_by_cached_key(|(node, weight, _)| {
        (node.is_cordoned, Reverse(*weight), xxh3_64_with_seed(&node.id.0.to_be_bytes(), seed))
    });
    let candidates =
        selected.iter().map(|(node, ..)| Candidate { node: node.id, is_cordoned: node.is_cordoned });
    Ok(Eligible { candidates: candidates.collect(), interfaces })
}

/// How many of the Services with the `Local` policy a node can serve at all, and how many with a ready endpoint. A Service
/// without endpoints therefore does not take a shared address away from the others.
fn local_score(users: &[User<'_>], node: NodeId) -> (usize, usize) {
    let endpoints = users.iter().filter_map(|user| user.local_endpoints.as_ref()?.get(&node));
    (endpoints.clone().count(), endpoints.filter(|endpoint| **endpoint == Endpoint::Ready).count())
}
