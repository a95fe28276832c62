//! The rules by which the pods of one Service become endpoints.
//!
//! When a kubelet cannot reach the API server, Kubernetes marks its pods as unready, although they probably still run. Such a pod is
//! *unconfirmed*. With `--keep-endpoints-during-node-disruption`, unconfirmed pods count as Ready for as long as no pod that is known to
//! be Ready can take their traffic. Their endpoints are then *kept*.
//!
//! With `--withdraw-unreachable-nodes`, the pods on silent Nodes do not serve, even if they are Ready. They are then *withdrawn*. If too few
//! other pods would remain, the Service *falls back* to the rules without that flag.

use foldhash::HashSet;
use service_client::objects::PodDetails;
use service_client::text::Address;
use smallvec::SmallVec;

use super::{Conditions, LeftOut, endpoints_address};
use crate::cache::{Index, Namespace};
use crate::objects::{AddressType, Node, Pod, Service};

/// At most this many pods are withdrawn for each one that remains, so the load on a pod at most triples.
const MAX_WITHDRAWN_PER_POD: usize = 2;

/// The settings with which pods become endpoints. The defaults give the same endpoints as upstream's controllers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndpointOptions {
    /// `--keep-endpoints-during-node-disruption`
    pub keep_during_node_disruption: bool,
    /// `--withdraw-unreachable-nodes`
    pub withdraw_unreachable_nodes: bool,
    /// Whether the controllers infer the silent Nodes from the slices instead of checking them. This is only for controllers that write
    /// nothing, as in shadow mode.
    pub infers_silent_nodes: bool,
}

impl EndpointOptions {
    /// The default options.
    pub const DEFAULT: Self = Self {
        keep_during_node_disruption: false,
        withdraw_unreachable_nodes: false,
        infers_silent_nodes: false,
    };

    /// The part of a pod's details that the rules read. If it changes, the pod's Services must be reconciled.
    #[must_use]
    pub(crate) fn relevant_details(&self, details: Option<&PodDetails>) -> PodDetails {
        let is_unconfirmed =
            self.keep_during_node_disruption && details.is_some_and(|pod| pod.is_unconfirmed);
        PodDetails { is_unconfirmed, ..PodDetails::default() }
    }
}

/// Everything that decides the endpoints of one Service, apart from the pod in question.
#[derive(Debug)]
pub struct EndpointRules<'a> {
    /// The Service.
    pub service: &'a Service,
    pub(crate) namespace: Option<&'a Namespace>,
    /// Whether the flag is set, and the Service is not exempt.
    may_keep: bool,
    /// The IP families in which endpoints are kept, each with the pods of those endpoints.
    kept: Vec<(AddressType, Vec<&'a Pod>)>,
    /// The names of the pods on silent Nodes.
    silent: HashSet<&'a str>,
    /// The IP families in which those pods are withdrawn.
    withdrawn_in: SmallVec<AddressType, 2>,
}

impl<'a> EndpointRules<'a> {
    /// The rules for a cached Service.
    #[must_use]
    pub fn new(index: &'a Index, service: &'a Service) -> Self {
        Self::with_nodes(index, service, |node| index.nodes.contains_key(node))
    }

    /// The same, with another test of whether a Node exists.
    #[must_use]
    pub(crate) fn with_nodes(
        index: &'a Index,
        service: &'a Service,
        node_exists: impl Fn(&str) -> bool,
    ) -> Self {
        let mut rules = Self {
            namespace: index.namespace(&service.namespace),
            may_keep: index.options.keep_during_node_disruption && !is_exempt(service),
            silent: index.pods_on_silent_nodes(service),
            ..Self::with_defaults(service)
        };
        for &family in service.slice_families() {
            if !rules.silent.is_empty() {
                rules.withdrawn_in.push(family);
                rules.keep(family, &node_exists);
                if rules.enough_pods_remain(family, &node_exists) {
                    continue;
                }
                rules.withdrawn_in.pop();
                rules.kept.retain(|(kept, _)| *kept != family);
            }
            rules.keep(family, &node_exists);
        }
        rules
    }

    /// The rules with the default options, for a Service whose pods are not in an [`Index`].
    #[must_use]
    pub(crate) fn with_defaults(service: &'a Service) -> Self {
        Self {
            service,
            namespace: None,
            may_keep: false,
            kept: Vec::new(),
            silent: HashSet::default(),
            withdrawn_in: SmallVec::new(),
        }
    }

    /// The conditions of a pod's endpoint in one IP family. `node_exists` is whether the pod's Node exists. An
    /// [assumed Node](Self::assumed_node) counts too.
    ///
    /// # Errors
    /// Returns the reason if the pod is not an endpoint in that family.
    pub fn conditions(
        &self,
        pod: &Pod,
        node_exists: bool,
        family: AddressType,
    ) -> Result<Conditions, LeftOut> {
        let publishes_unready = self.service.publish_not_ready;
        if pod.finished {
            return Err(LeftOut::TerminalPhase);
        }
        if pod.ips.is_empty() {
            return Err(LeftOut::NoAddress);
        }
        if !node_exists && !publishes_unready && self.assumed_node(pod).is_none() {
            return Err(if pod.node.is_some() { LeftOut::NodeUnknown } else { LeftOut::NoNode });
        }
        if !pod.ips.iter().any(|ip| family.holds(ip)) {
            return Err(LeftOut::NoAddressOfFamily);
        }
        let is_kept = self.kept.iter().any(|(kept, _)| *kept == family) && self.can_be_kept(pod);
        let serving = (pod.ready || is_kept) && !self.is_withdrawn(pod, family);
        let terminating = pod.terminating;
        Ok(Conditions { ready: publishes_unready || (serving && !terminating), serving, terminating })
    }

    /// The pod's Node, if the Service assumes that it exists. A deleted Node is assumed until upstream would sync the Service.
    #[must_use]
    pub fn assumed_node(&self, pod: &Pod) -> Option<&'a Node> {
        self.namespace?.assumed_node(&self.service.name, pod.node.as_ref()?)
    }

    /// Whether a pod is a ready endpoint in at least one IP family.
    #[must_use]
    pub fn is_ready(&self, pod: &Pod, node_exists: bool) -> bool {
        let mut families = self.service.slice_families().iter();
        families.any(|family| self.conditions(pod, node_exists, *family).is_ok_and(|endpoint| endpoint.ready))
    }

    /// Why a pod is in no slice, or `None` if it is an endpoint in at least one IP family.
    #[must_use]
    pub fn left_out(&self, pod: &Pod, node_exists: bool) -> Option<LeftOut> {
        let mut reason = None;
        for family in self.service.slice_families() {
            reason = Some(self.conditions(pod, node_exists, *family).err()?);
        }
        reason
    }

    /// Whether a pod is a ready address in the Service's Endpoints object, which has only the primary IP family. `has_ports` is whether the
    /// pod has any of the Service's target ports.
    ///
    /// # Errors
    /// Returns the reason if the object omits the pod.
    pub fn in_endpoints(&self, pod: &Pod, node_exists: bool, has_ports: bool) -> Result<bool, LeftOut> {
        let service = self.service;
        let family = match endpoints_address(service, pod).and_then(Address::is_ipv6) {
            Some(true) => AddressType::IPv6,
            _ => super::endpoints_family(service),
        };
        let is_omitted = pod.terminating && !service.publish_not_ready;
        let needs_no_port = service.ports.is_empty() && service.headless;
        match self.conditions(pod, node_exists, family) {
            Ok(_) | Err(LeftOut::NoAddressOfFamily) if is_omitted => Err(LeftOut::Terminating),
            Ok(_) if !has_ports && !needs_no_port => Err(LeftOut::NamedPortMissing),
            verdict => verdict.map(|endpoint| endpoint.ready),
        }
    }

    /// The IP families in which endpoints are kept, each with the pods of those endpoints.
    #[must_use]
    pub fn kept(&self) -> &[(AddressType, Vec<&'a Pod>)] {
        &self.kept
    }

    /// Whether the pod would be kept if no Ready pod could take its traffic.
    #[must_use]
    pub fn can_be_kept(&self, pod: &Pod) -> bool {
        let details = self.namespace.and_then(|namespace| namespace.pod_details.get(&pod.name));
        // An evicted pod on a silent Node is almost certainly dead, and stays until its Node is deleted.
        let is_lost = pod.terminating && self.silent.contains(&*pod.name);
        self.may_keep
            && !pod.ready
            && details.is_some_and(|pod| pod.is_unconfirmed)
            && self.has_port(pod)
            && !is_lost
    }

    /// The Ready pods that are withdrawn in at least one IP family.
    pub fn withdrawn(&self) -> impl Iterator<Item = &'a Pod> {
        let names = self.silent.iter().filter(|_| !self.withdrawn_in.is_empty());
        let pods = names.filter_map(|name| self.namespace?.pods.pod_of(&self.service.name, name));
        pods.map(|pod| &**pod).filter(|pod| pod.ready && pod.can_be_endpoint())
    }

    /// Whether a change of one pod can change the conditions of the others.
    #[must_use]
    pub(crate) fn depends_on_all_pods(&self) -> bool {
        !self.kept.is_empty() || !self.silent.is_empty()
    }

    fn is_withdrawn(&self, pod: &Pod, family: AddressType) -> bool {
        self.withdrawn_in.contains(&family) && self.silent.contains(&*pod.name)
    }

    /// The pods that are endpoints in an IP family, each with its conditions according to the rules so far.
    fn endpoints(
        &self,
        family: AddressType,
        node_exists: impl Fn(&str) -> bool,
    ) -> impl Iterator<Item = (&'a Pod, Conditions)> {
        let pods =
            self.namespace.into_iter().flat_map(|namespace| namespace.pods.pods_of(&self.service.name));
        pods.filter_map(move |pod| {
            Some((&**pod, self.conditions(pod, pod.node.as_deref().is_some_and(&node_exists), family).ok()?))
        })
    }

    /// Decides which pods are kept. The search ends at the first pod that serves, so it costs a healthy Service almost nothing.
    fn keep(&mut self, family: AddressType, node_exists: impl Fn(&str) -> bool) {
        let endpoints = || self.endpoints(family, &node_exists);
        // A terminating pod counts too, because proxies fall back to it. DNS returns the pods of a headless Service whatever their ports.
        let takes_traffic = |(pod, endpoint): (&Pod, Conditions)| {
            endpoint.serving && (self.service.headless || self.has_port(pod))
        };
        if self.may_keep && !endpoints().any(takes_traffic) {
            let pods = endpoints().map(|(pod, _)| pod);
            let pods: Vec<&Pod> =
                pods.filter(|pod| self.can_be_kept(pod) && !self.is_withdrawn(pod, family)).collect();
            self.kept.extend((!pods.is_empty()).then_some((family, pods)));
        }
    }

    /// Whether the pods that are not withdrawn can take the traffic. Each port is judged on its own, because pods can lack named ports.
    fn enough_pods_remain(&self, family: AddressType, node_exists: impl Fn(&str) -> bool) -> bool {
        let mut any_serves = false;
        let is_load_bearable = self.service.ports.iter().all(|port| {
            let (mut ready, mut terminating, mut withdrawn, mut withdrawn_terminating) = (0, 0, 0, 0);
            for (pod, endpoint) in self
                .endpoints(family, &node_exists)
                .filter(|(pod, _)| port.target_number(&pod.named_ports).is_some())
            {
                ready += usize::from(endpoint.ready);
                terminating += usize::from(endpoint.serving && endpoint.terminating);
                let is_withdrawn = pod.ready && !endpoint.serving;
                withdrawn += usize::from(is_withdrawn && !endpoint.terminating);
                withdrawn_terminating += usize::from(is_withdrawn && endpoint.terminating);
            }
            // Proxies use terminating endpoints only if none is ready.
            let remaining = if ready > 0 { ready } else { terminating };
            let load = if ready + withdrawn > 0 { withdrawn } else { withdrawn_terminating };
            any_serves |= remaining > 0;
            load <= MAX_WITHDRAWN_PER_POD * remaining
        });
        is_load_bearable && any_serves
    }

    /// Whether the pod has any of the Service's target ports. A headless Service need not have ports.
    fn has_port(&self, pod: &Pod) -> bool {
        let ports = &self.service.ports;
        ports.is_empty() || ports.iter().any(|port| port.target_number(&pod.named_ports).is_some())
    }
}

/// Whether the endpoints of a Service are never kept.
fn is_exempt(service: &Service) -> bool {
    match &service.keep_endpoints {
        // Its endpoints stay ready anyway.
        _ if service.publish_not_ready => true,
        Some(Ok(keep)) => !keep,
        Some(Err(_)) => true,
        // The clients of a headless Service often choose between its pods themselves, as the members of a database do.
        None => service.headless,
    }
}
