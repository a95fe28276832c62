//! Turns the pods of a Service into the endpoints that it should have.
//!
//! A selected pod is an endpoint if it has an address and a Node, and its phase is neither Succeeded nor Failed. This rule is in
//! `EndpointRules::conditions`, because the diagnostics need it too. That function also sets the three conditions:
//!
//! * `serving` is the pod's Ready condition. It is also true for an endpoint that is kept during a node disruption.
//! * `terminating` is true once the pod has a deletion timestamp.
//! * `ready` is true if the pod is serving and not terminating. With `publishNotReadyAddresses`, it is always true, and the pod
//!   needs no Node.
//!
//! Proxies send traffic to ready endpoints. If no endpoint is ready, they fall back to the endpoints that are terminating but still
//! serving.

use std::sync::Arc;

use foldhash::HashMap;
use service_client::text::Text;

use crate::cache::verdict::{Conditions, LeftOut};
use crate::endpointslice::inputs::{Inputs, Scope};
use crate::objects::{
    AddressType, Endpoint, Hinting, Hints, NamedPort, Node, Pod, Ports, Service, Target, Traffic,
    target_ports,
};

/// The desired endpoints of a Service in one IP family.
#[derive(Debug, Default)]
pub(super) struct DesiredEndpoints {
    pub(crate) groups: Vec<PortGroup>,
    /// The pods that are skipped because they have no Node, or their Node does not exist.
    pub(crate) without_node: Vec<Text>,
    /// The index in `groups` for each set of ports.
    group_by_ports: HashMap<Ports, usize>,
    /// For each pod that is an endpoint, the index of its group and its index in that group.
    position_by_pod: HashMap<Text, (usize, usize)>,
}

/// Endpoints with the same ports. Only such endpoints can share a slice, because a slice has one list of ports.
///
/// A Service has several groups if its pods give a named `targetPort` different numbers.
#[derive(Debug)]
pub(super) struct PortGroup {
    pub(crate) ports: Ports,
    /// An endpoint becomes `None` when an existing slice takes it.
    endpoints: Vec<Option<Endpoint>>,
}

impl DesiredEndpoints {
    pub(super) fn new(inputs: &Inputs<'_>, scope: &Scope<'_>, family: AddressType) -> Self {
        let pods = match scope {
            Scope::All(pods) => pods,
            Scope::Pods { changed, .. } => &changed.iter().filter_map(|(_, pod)| *pod).collect(),
        };
        let mut desired = Self::default();
        let has_named_targets = !target_ports::all_by_number(inputs.service);
        // The cache interns container ports, so the address of a list identifies it, and target ports are resolved once for each list.
        let mut resolved: HashMap<Option<*const [NamedPort]>, usize> = HashMap::default();
        for pod in pods {
            let node = pod.node.as_ref().and_then(|name| inputs.nodes.get(name));
            let node = node.or_else(|| inputs.rules.assumed_node(pod));
            let verdict = inputs.rules.conditions(pod, node.is_some(), family);
            if matches!(verdict, Err(LeftOut::TerminalPhase | LeftOut::NoAddress)) {
                continue;
            }
            // As in upstream, a pod that is skipped for another reason still gets a port group. An existing empty slice with that group's
            // ports is then kept.
            let group = *resolved
                .entry(has_named_targets.then_some(Arc::as_ptr(&pod.named_ports)))
                .or_insert_with(|| desired.group_for(target_ports::resolve(inputs.service, pod)));
            match verdict {
                Ok(conditions) => {
                    let endpoints = &mut desired.groups[group].endpoints;
                    desired.position_by_pod.insert(Arc::clone(&pod.name), (group, endpoints.len()));
                    endpoints.push(Some(endpoint(pod, node, inputs.service, family, conditions)));
                }
                Err(LeftOut::NoNode | LeftOut::NodeUnknown) => {
                    desired.without_node.push(Arc::clone(&pod.name));
                }
                Err(_) => {}
            }
        }
        desired
    }

    /// Finds or adds the group with these ports, and returns its index.
    fn group_for(&mut self, ports: Ports) -> usize {
        *self.group_by_ports.entry(ports).or_insert_with_key(|ports| {
            self.groups.push(PortGroup { ports: ports.clone(), endpoints: Vec::new() });
            self.groups.len() - 1
        })
    }

    /// The index of the group with these ports.
    pub(super) fn group_with(&self, ports: &Ports) -> Option<usize> {
        self.group_by_ports.get(ports).copied()
    }

    /// The ports that an existing slice should have. The slice keeps its current ports, unless all of its remaining pods now have other
    /// ports. Returns `None` if the slice is unneeded: none of its pods is still an endpoint, and no port group has its ports.
    pub(super) fn ports_for(&self, ports: &Ports, endpoints: &[Endpoint]) -> Option<&Ports> {
        let current = self.group_with(ports);
        let groups_of_pods =
            || endpoints.iter().filter_map(|endpoint| Some(self.position_by_pod.get(endpoint.pod()?)?.0));
        let group = groups_of_pods()
            .find(|group| Some(*group) == current)
            .or_else(|| groups_of_pods().next())
            .or(current)?;
        Some(&self.groups[group].ports)
    }

    /// Takes the desired endpoint of a pod, if it is in this group. A second call returns `None`, so if two slices have the pod, the
    /// second slice loses it.
    pub(super) fn take(&mut self, group: usize, pod: &Text) -> Option<Endpoint> {
        let &(_, index) = self.position_by_pod.get(pod).filter(|position| position.0 == group)?;
        self.groups[group].endpoints[index].take()
    }
}

impl PortGroup {
    /// The endpoints that no existing slice has taken.
    pub(super) fn into_remaining(self) -> impl Iterator<Item = Endpoint> {
        self.endpoints.into_iter().flatten()
    }
}

fn endpoint(
    pod: &Pod,
    node: Option<&Node>,
    service: &Service,
    family: AddressType,
    conditions: Conditions,
) -> Endpoint {
    Endpoint {
        addresses: pod.ips.iter().filter(|ip| family.holds(ip)).cloned().collect(),
        ready: Some(conditions.ready),
        serving: Some(conditions.serving),
        terminating: Some(conditions.terminating),
        hostname: pod.hostname.clone().filter(|_| pod.subdomain.as_ref() == Some(&service.name)),
        target: Some(Target::Pod { name: Arc::clone(&pod.name), uid: pod.uid.clone() }),
        node: pod.node.clone(),
        zone: node.and_then(|node| node.zone.clone()),
        hints: if conditions.ready { traffic_distribution_hints(pod, node, service) } else { None },
    }
}

/// The hints that `spec.trafficDistribution` gives a ready endpoint: its own zone and, with `PreferSameNode`, also its own Node.
/// A proxy prefers the endpoints whose hints name its Node or its zone.
fn traffic_distribution_hints(pod: &Pod, node: Option<&Node>, service: &Service) -> Option<Arc<Hints>> {
    match service.hinting() {
        Hinting::Field(Traffic::Close | Traffic::SameZone) => node?.zone_hints.clone(),
        Hinting::Field(Traffic::SameNode) => match node {
            Some(node) => Some(Arc::clone(&node.node_hints)),
            None => Some(Arc::new(Hints::for_node(pod.node.as_ref()?))),
        },
        Hinting::TopologyMode | Hinting::Off => None,
    }
}
