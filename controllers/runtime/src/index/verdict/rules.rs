//! The rules by which the pods of one Service become endpoints.
//!
//! When a kubelet cannot reach the API server, Kubernetes marks its pods as unready, although they probably still run. Such a pod is
//! *unconfirmed*. With `--keep-endpoints-during-node-disruption`, unconfirmed pods count as Ready for as long as no pod that is known to
//! be Ready can take their traffic. Their endpoints are then *kept*.

use smallvec::SmallVec;

use super::{Conditions, LeftOut, endpoints_address};
use crate::cache::{AddressType, Pod, Service};
use crate::index::{Index, Namespace};
use crate::objects::PodDetails;
use crate::text::Address;

/// The settings with which pods become endpoints. The defaults give the same endpoints as upstream's controllers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EndpointOptions {
    /// `--keep-endpoints-during-node-disruption`
    pub keep_during_node_disruption: bool,
}

impl EndpointOptions {
    /// The default options.
    pub const DEFAULT: Self = Self { keep_during_node_disruption: false };

    /// The part of a pod's details that the rules read. If it changes, the pod's Services must be reconciled.
    #[must_use]
    pub fn relevant_details(&self, details: Option<&PodDetails>) -> PodDetails {
        let mut relevant = PodDetails::default();
        if let Some(details) = details {
            relevant.is_unconfirmed = self.keep_during_node_disruption && details.is_unconfirmed;
        }
        relevant
    }
}

/// Everything that decides the endpoints of one Service, apart from the pod in question.
#[derive(Debug)]
#[non_exhaustive]
pub struct EndpointRules<'a> {
    /// The Service.
    pub service: &'a Service,
    pub(crate) namespace: Option<&'a Namespace>,
    /// Whether the flag is set, and the Service is not exempt.
    may_keep: bool,
    /// The IP families in which endpoints are kept, each with the pods of those endpoints.
    kept: SmallVec<[(AddressType, Vec<&'a Pod>); 2]>,
}

impl<'a> EndpointRules<'a> {
    /// The rules for a cached Service.
    #[must_use]
    pub fn new(index: &'a Index, service: &'a Service) -> Self {
        Self::with_nodes(index, service, |node| index.nodes.contains_key(node))
    }

    /// The same, for a cache that may lack some Nodes.
    #[must_use]
    pub fn with_nodes(index: &'a Index, service: &'a Service, node_exists: impl Fn(&str) -> bool) -> Self {
        let mut rules = Self {
            namespace: index.namespace(&service.namespace),
            may_keep: index.options.keep_during_node_disruption && !is_exempt(index, service),
            ..Self::with_defaults(service)
        };
        if rules.may_keep {
            for &family in service.slice_families() {
                let pods = rules.pods_to_keep(family, &node_exists);
                if !pods.is_empty() {
                    rules.kept.push((family, pods));
                }
            }
        }
        rules
    }

    /// The rules with the default options, for a Service whose pods are not in an [`Index`].
    #[must_use]
    pub fn with_defaults(service: &'a Service) -> Self {
        Self { service, namespace: None, may_keep: false, kept: SmallVec::new() }
    }

    /// The conditions of a pod's endpoint in one IP family. `node_exists` is whether the pod's Node exists.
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
        if !node_exists && !publishes_unready {
            return Err(if pod.node.is_some() { LeftOut::NodeUnknown } else { LeftOut::NoNode });
        }
        if !pod.ips.iter().any(|ip| family.holds(ip)) {
            return Err(LeftOut::NoAddressOfFamily);
        }
        let is_kept = self.kept.iter().any(|(kept, _)| *kept == family) && self.can_be_kept(pod);
        let serving = pod.ready || is_kept;
        let terminating = pod.terminating;
        Ok(Conditions { ready: publishes_unready || (serving && !terminating), serving, terminating })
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
        self.may_keep && !pod.ready && details.is_some_and(|pod| pod.is_unconfirmed) && self.has_port(pod)
    }

    /// The search ends at the first Ready pod, so it costs a healthy Service almost nothing.
    fn pods_to_keep(&self, family: AddressType, node_exists: impl Fn(&str) -> bool) -> Vec<&'a Pod> {
        let Some(namespace) = self.namespace else { return Vec::new() };
        let pods = || namespace.pods.pods_of(&self.service.name).map(|pod| &**pod);
        let verdict = |pod: &Pod| self.conditions(pod, pod.node.as_deref().is_some_and(&node_exists), family);
        // A terminating pod counts too, because proxies fall back to it. DNS returns the pods of a headless Service whatever their ports.
        let takes_traffic =
            |pod: &Pod| pod.ready && verdict(pod).is_ok() && (self.service.headless || self.has_port(pod));
        if pods().any(takes_traffic) {
            return Vec::new();
        }
        pods().filter(|pod| self.can_be_kept(pod) && verdict(pod).is_ok()).collect()
    }

    /// Whether the pod has any of the Service's target ports. A headless Service need not have ports.
    fn has_port(&self, pod: &Pod) -> bool {
        let ports = &self.service.ports;
        ports.is_empty() || ports.iter().any(|port| port.target_number(&pod.named_ports).is_some())
    }
}

/// Whether the endpoints of a Service are never kept.
fn is_exempt(index: &Index, service: &Service) -> bool {
    let details = index.service_details(&service.namespace, &service.name);
    match details.and_then(|details| details.keep_endpoints.as_ref()) {
        // Its endpoints stay ready anyway.
        _ if service.publish_not_ready => true,
        Some(Ok(keep)) => !keep,
        Some(Err(_)) => true,
        // The clients of a headless Service often choose between its pods themselves, as the members of a database do.
        None => service.headless,
    }
}
