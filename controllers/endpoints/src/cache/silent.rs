//! Which pods are on silent Nodes, for `--withdraw-unreachable-nodes`. A Node is *silent* if it has stopped renewing its Lease and
//! answering connections, so it is probably dead although Kubernetes still lists its pods as Ready.

use std::borrow::Cow;
use std::net::SocketAddr;

use foldhash::{HashMap, HashSet};
use service_client::objects::NodeWire;
use service_client::text::{Text, Uid};

use super::topology::Topology;
use super::verdict::EndpointRules;
use super::{Index, Namespace};
use crate::objects::{Pod, Service, SliceManager};
use crate::sockets::is_special;

/// What a process that checks the Nodes knows about them. The diagnostics take the silent Nodes from that process's Events.
#[derive(Debug, Default)]
pub(super) struct CheckedNodes {
    kubelets: HashMap<Text, (SocketAddr, Uid)>,
    /// A deleted Node stays here for as long as it has pods.
    silent: HashSet<Text>,
    /// The silent Nodes whose hosts refuse connections again.
    refusing: HashSet<Text>,
    /// The Nodes that renew their Lease but did not accept their last check.
    unprotected: HashSet<Text>,
}

impl Index {
    /// Declares that this process checks the Nodes itself. Any other process infers the silent Nodes from the slices.
    pub(crate) fn check_nodes(&mut self) {
        self.checked_nodes.get_or_insert_default();
    }

    /// Whether this process knows the silent Nodes, instead of inferring them.
    #[must_use]
    pub const fn checks_nodes(&self) -> bool {
        self.checked_nodes.is_some()
    }

    /// Stores the address of a Node's kubelet, if this process checks the Nodes and may connect to that address.
    pub(super) fn record_kubelet(&mut self, node: &NodeWire) {
        let kubelet = node.status.kubelet_address();
        self.forget_kubelet(&node.metadata.name);
        if let Some((nodes, address)) =
            self.checked_nodes.as_mut().zip(kubelet.filter(|address| !is_special(address.ip())))
        {
            nodes.kubelets.insert(
                self.shared.texts.text(&node.metadata.name),
                (address, node.metadata.uid.as_str().into()),
            );
        }
    }

    pub(super) fn forget_kubelet(&mut self, node: &str) {
        if let Some(nodes) = &mut self.checked_nodes {
            nodes.kubelets.remove(node);
        }
    }

    /// The address of a Node's kubelet, and the Node's UID.
    #[must_use]
    pub fn kubelet(&self, node: &str) -> Option<&(SocketAddr, Uid)> {
        self.checked_nodes.as_ref()?.kubelets.get(node)
    }

    /// Records a new verdict about a Node. Returns the namespace and name of each Service with a pod on it.
    pub fn set_silent(&mut self, node: &Text, is_silent: bool) -> Vec<(Text, Text)> {
        set_member(&mut self.checked_nodes.get_or_insert_default().silent, node, is_silent);
        self.services_with_pod_on(node)
    }

    /// Records whether the host of a silent Node refuses connections. Call [`Self::set_silent`] afterwards.
    pub(crate) fn set_refusing(&mut self, node: &Text, is_refusing: bool) {
        set_member(&mut self.checked_nodes.get_or_insert_default().refusing, node, is_refusing);
    }

    /// Records whether a Node renews its Lease but did not accept its last check.
    pub(crate) fn set_unprotected(&mut self, node: &Text, is_unprotected: bool) {
        set_member(&mut self.checked_nodes.get_or_insert_default().unprotected, node, is_unprotected);
    }

    /// The number of silent Nodes that still exist.
    #[must_use]
    pub fn silent_nodes(&self) -> usize {
        self.checked_nodes.as_ref().map_or(0, |nodes| self.count_existing(&nodes.silent))
    }

    /// The number of existing Nodes that renew their Lease but did not accept their last check.
    #[must_use]
    pub fn unprotected_nodes(&self) -> usize {
        self.checked_nodes.as_ref().map_or(0, |nodes| self.count_existing(&nodes.unprotected))
    }

    fn count_existing(&self, nodes: &HashSet<Text>) -> usize {
        nodes.iter().filter(|node| self.nodes.contains_key(*node)).count()
    }

    /// Whether any pod is bound to a Node.
    #[must_use]
    pub(crate) fn has_pod_on(&self, node: &str) -> bool {
        let groups = self.namespaces.values().flat_map(|namespace| namespace.pods.by_labels());
        groups.flat_map(|(_, pods)| pods).any(|pod| pod.node.as_deref() == Some(node))
    }

    /// Whether a Node is known to be silent.
    #[must_use]
    pub fn is_silent(&self, node: &str) -> bool {
        self.checked_nodes.as_ref().is_some_and(|nodes| nodes.silent.contains(node))
    }

    pub(super) fn is_on_silent_node(&self, pod: &Pod) -> bool {
        pod.node.as_deref().is_some_and(|node| self.is_silent(node))
    }

    /// The Ready pods that serve although their Nodes are silent, because their Service is exempt or falls back.
    pub(crate) fn serving_on_silent_nodes<'a>(
        &'a self,
        rules: &'a EndpointRules<'_>,
    ) -> impl Iterator<Item = &'a Pod> {
        let has_silent_nodes = self.checked_nodes.as_ref().is_some_and(|nodes| !nodes.silent.is_empty());
        let namespace = self.namespace(&rules.service.namespace).filter(|_| has_silent_nodes);
        let pods = namespace.into_iter().flat_map(|namespace| namespace.pods.pods_of(&rules.service.name));
        pods.map(|pod| &**pod).filter(|pod| pod.ready && self.is_on_silent_node(pod)).filter(|pod| {
            let node_exists = pod.node.as_ref().is_some_and(|node| self.nodes.contains_key(node));
            let mut families = rules.service.slice_families().iter();
            families.any(|family| {
                rules.conditions(pod, node_exists, *family).is_ok_and(|endpoint| endpoint.serving)
            })
        })
    }

    /// The zones' shares for a Service's hints. Silent Nodes do not count, or live pods would be hinted for a lost zone.
    ///
    /// They do count while the Service's pods on them serve. Its hints then stay as they are, and keep the live zones away from those pods.
    #[must_use]
    pub fn topology_for(&self, rules: &EndpointRules<'_>) -> Cow<'_, Topology> {
        let mut silent = self.checked_nodes.iter().flat_map(|nodes| &nodes.silent);
        if rules.service.topology_auto
            && silent.any(|node| self.has_share(node))
            && self.serving_on_silent_nodes(rules).next().is_none()
        {
            Cow::Owned(Topology::of_nodes(self.nodes.iter().filter(|(name, _)| !self.is_silent(name))))
        } else {
            Cow::Borrowed(&self.topology)
        }
    }

    /// The namespace and name of each Service whose hints depend on whether this Node is silent.
    #[must_use]
    pub(crate) fn services_with_share_of(&self, node: &str) -> Vec<(Text, Text)> {
        if self.has_share(node) { self.topology_services.iter().cloned().collect() } else { Vec::new() }
    }

    fn has_share(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|node| node.ready && !node.control_plane)
    }

    /// The names of a Service's pods on silent Nodes, unless the Service is exempt.
    ///
    /// If the silent Nodes are not known, as in shadow mode, any pod that is listed as neither ready nor serving may be on one.
    pub(super) fn pods_on_silent_nodes(&self, service: &Service) -> HashSet<&str> {
        let Some(nodes) = &self.checked_nodes else {
            let pods = self.options.withdraw_unreachable_nodes.then(|| self.possibly_withdrawn(service));
            return pods.into_iter().flatten().map(|pod| &*pod.name).collect();
        };
        let namespace = (!nodes.silent.is_empty()).then(|| self.namespace_unless_exempt(service));
        // A host that refuses may only have been unreachable for a moment while its kubelet was stopped, so its evicted pods can be kept.
        let may_still_run = |pod: &Pod| {
            pod.terminating
                && !pod.ready
                && pod.node.as_ref().is_some_and(|node| nodes.refusing.contains(node))
        };
        let pods =
            namespace.flatten().into_iter().flat_map(|namespace| namespace.pods.pods_of(&service.name));
        pods.filter(|pod| self.is_on_silent_node(pod) && !may_still_run(pod)).map(|pod| &*pod.name).collect()
    }

    /// The pods that a Service's slices list as neither ready nor serving, unless the Service is exempt.
    pub fn possibly_withdrawn<'a, 's>(
        &'a self,
        service: &'s Service,
    ) -> impl Iterator<Item = &'a Pod> + use<'a, 's> {
        self.namespace_unless_exempt(service).into_iter().flat_map(|namespace| {
            let slices = namespace.slices_of(SliceManager::Slices, &service.name).iter();
            let endpoints = slices.flat_map(|slice| slice.endpoints.iter());
            let idle =
                endpoints.filter(|endpoint| (endpoint.ready, endpoint.serving) == (Some(false), Some(false)));
            idle.filter_map(|endpoint| namespace.pods.pod_of(&service.name, endpoint.pod()?))
                .map(|pod| &**pod)
        })
    }

    fn namespace_unless_exempt(&self, service: &Service) -> Option<&Namespace> {
        self.namespace(&service.namespace).filter(|_| !service.is_never_withdrawn())
    }
}

fn set_member(nodes: &mut HashSet<Text>, node: &Text, is_member: bool) {
    if is_member {
        nodes.insert(node.clone());
    } else {
        nodes.remove(node);
    }
}
