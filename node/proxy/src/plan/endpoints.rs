//! Selects the endpoints of a Service port to which a node sends packets, by readiness, traffic policies and topology hints.

use std::collections::BTreeMap;

use service_api::address::Family;

use crate::{
    config::Mode,
    endpoint::EndpointAddress,
    rank::Outcome,
    track::{EndpointInfo, NodeInfo, PortInfo, ServiceInfo, Slices},
};

/// Returns the endpoints of a port, keyed and sorted by address and port.
///
/// The slices can list an address twice, for example while an endpoint moves between slices, or when a new pod reuses the address. A ready
/// endpoint is then preferred, followed by an endpoint that is not terminating.
pub(crate) fn of_port<'a>(
    slices: Option<&'a Slices>,
    port: &PortInfo,
    family: Family,
) -> BTreeMap<EndpointAddress, &'a EndpointInfo> {
    let rank =
        |endpoint: &EndpointInfo| (endpoint.ready, !endpoint.terminating, endpoint.serving, endpoint.local);
    let mut endpoints = BTreeMap::new();
    for slice in slices.into_iter().flat_map(Slices::values).filter(|slice| slice.family == family) {
        let ports = slice
            .ports
            .iter()
            .filter(|slice_port| slice_port.name == port.name && slice_port.protocol == port.protocol);
        for number in ports.map(|slice_port| slice_port.port) {
            for endpoint in &slice.endpoints {
                let address = EndpointAddress { ip: endpoint.ip, port: number };
                let best = endpoints.entry(address).or_insert(endpoint);
                if rank(endpoint) >= rank(best) {
                    *best = endpoint;
                }
            }
        }
    }
    endpoints
}

/// Returns what this node does with traffic from outside to a port.
pub(crate) fn outcome_from_outside(
    mode: Mode,
    service: &ServiceInfo,
    slices: Option<&Slices>,
    port: &PortInfo,
    family: Family,
) -> Outcome {
    let mut usable =
        of_port(slices, port, family).into_values().filter(|endpoint| endpoint.is_usable()).peekable();
    if usable.peek().is_none() {
        Outcome::Rejected
    } else if service.external_local && mode != Mode::Ipvs && !usable.any(|endpoint| endpoint.local) {
        Outcome::Dropped
    } else {
        Outcome::Served
    }
}

/// The endpoints of a port that a node uses.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Choice {
    /// The endpoints for the traffic policy `Cluster`.
    pub(crate) cluster: Vec<EndpointAddress>,
    /// The endpoints for the traffic policy `Local`.
    pub(crate) local: Vec<EndpointAddress>,
    /// The endpoints in `cluster` or `local` that are on this node.
    pub(crate) here: Vec<EndpointAddress>,
    /// Whether the port has a usable endpoint on any node.
    pub(crate) any: bool,
}

impl Choice {
    /// Adapts the choice to a mode. If the node has no endpoint for a `Local` policy, kube-proxy's mode `ipvs` uses the endpoints for the
    /// policy `Cluster`.
    pub(crate) fn in_mode(mut self, mode: Mode, service: &ServiceInfo) -> Self {
        let has_local_policy = service.internal_local || service.external_local;
        if mode == Mode::Ipvs && has_local_policy && self.local.is_empty() {
            self.local.clone_from(&self.cluster);
        }
        self
    }
}

/// Whether a port is reachable through a node port, an external IP or a load balancer, in addition to its cluster IP.
pub(crate) fn from_outside(service: &ServiceInfo, port: &PortInfo) -> bool {
    port.node_port.is_some() || !service.vips.is_empty() || !service.external_ips.is_empty()
}

/// Chooses among the endpoints of a port.
///
/// Terminating endpoints are chosen only if no endpoint is ready. This is decided separately for each traffic policy.
///
/// Topology hints apply only if every ready endpoint has a hint and at least one hint names this node or its zone. Following incomplete
/// hints would send all traffic to a few endpoints.
pub(crate) fn choose(
    endpoints: &BTreeMap<EndpointAddress, &EndpointInfo>,
    service: &ServiceInfo,
    port: &PortInfo,
    node: &NodeInfo,
) -> Choice {
    let is_external = from_outside(service, port);
    // Pods and the node itself bypass `externalTrafficPolicy: Local`, so an external frontend needs all endpoints under either policy.
    let uses_cluster = !service.internal_local || is_external;
    let uses_local = service.internal_local || (service.external_local && is_external);
    let mut choice = Choice::default();
    if uses_cluster {
        let topology = Topology::of(endpoints, node);
        choice.cluster =
            ready_or_terminating(endpoints, |endpoint| topology.allows(endpoint, node), |_| true);
        choice.any = !choice.cluster.is_empty();
    }
    if uses_local {
        choice.any |= endpoints.values().any(|endpoint| endpoint.is_usable());
        choice.local = ready_or_terminating(endpoints, |endpoint| endpoint.local, |endpoint| endpoint.local);
    }
    let local = |address: &&EndpointAddress| endpoints.get(address).is_some_and(|endpoint| endpoint.local);
    choice.here = choice.cluster.iter().chain(&choice.local).filter(local).copied().collect();
    choice.here.sort_unstable();
    choice.here.dedup();
    choice
}

/// Returns the ready endpoints that match `wanted`. If there are none, returns the serving, terminating endpoints that match
/// `terminating_wanted`.
fn ready_or_terminating(
    endpoints: &BTreeMap<EndpointAddress, &EndpointInfo>,
    wanted: impl Fn(&EndpointInfo) -> bool,
    terminating_wanted: impl Fn(&EndpointInfo) -> bool,
) -> Vec<EndpointAddress> {
    let addresses = |keep: &dyn Fn(&EndpointInfo) -> bool| -> Vec<EndpointAddress> {
        endpoints.iter().filter(|(_, endpoint)| keep(endpoint)).map(|(address, _)| *address).collect()
    };
    let ready = addresses(&|endpoint| endpoint.ready && wanted(endpoint));
    if ready.is_empty() {
        addresses(&|endpoint| endpoint.serving && endpoint.terminating && terminating_wanted(endpoint))
    } else {
        ready
    }
}

/// The topology hints that an endpoint must match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Topology {
    Anywhere,
    SameZone,
    SameNode,
}

impl Topology {
    fn of(endpoints: &BTreeMap<EndpointAddress, &EndpointInfo>, node: &NodeInfo) -> Self {
        let ready = || endpoints.values().filter(|endpoint| endpoint.ready);
        if ready().next().is_none() {
            return Self::Anywhere;
        }
        let has_match = |candidate: Self| ready().any(|endpoint| candidate.allows(endpoint, node));
        if ready().all(|endpoint| endpoint.node_hint.is_some()) && has_match(Self::SameNode) {
            Self::SameNode
        } else if ready().all(|endpoint| !endpoint.zones.is_empty()) && has_match(Self::SameZone) {
            Self::SameZone
        } else {
            Self::Anywhere
        }
    }

    fn allows(self, endpoint: &EndpointInfo, node: &NodeInfo) -> bool {
        match self {
            Self::Anywhere => true,
            Self::SameNode => endpoint.node_hint == Some(true),
            Self::SameZone => node.zone.as_ref().is_some_and(|zone| endpoint.zones.contains(zone)),
        }
    }
}
