//! Which pods are on silent Nodes, for `--withdraw-unreachable-nodes`. A Node is *silent* if it has stopped renewing its Lease and
//! answering connections, so it is probably dead although Kubernetes still lists its pods as Ready.

use std::net::SocketAddr;

use foldhash::{HashMap, HashSet};

use super::Index;
use crate::cache::{Endpoint, Pod, Service, SliceManager};
use crate::objects::WatchedNode;
use crate::sockets::is_special;
use crate::text::{Text, Uid};

/// What a process that checks the Nodes knows about them.
#[derive(Debug, Default)]
pub(super) struct CheckedNodes {
    kubelets: HashMap<Text, (SocketAddr, Uid)>,
    silent: HashSet<Text>,
    /// The silent Nodes whose hosts refuse connections again.
    refusing: HashSet<Text>,
}

impl Index {
    /// Declares that this process checks the Nodes itself. Any other process infers the silent Nodes from the slices.
    pub fn check_nodes(&mut self) {
        self.checked_nodes.get_or_insert_default();
    }

    /// Whether this process checks the Nodes itself.
    #[must_use]
    pub const fn checks_nodes(&self) -> bool {
        self.checked_nodes.is_some()
    }

    /// Stores the address of a Node's kubelet, if this process checks the Nodes and may connect to that address.
    pub fn apply_kubelet(&mut self, WatchedNode { node, kubelet, .. }: &WatchedNode) {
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
        let silent = &mut self.checked_nodes.get_or_insert_default().silent;
        if is_silent {
            silent.insert(node.clone());
        } else {
            silent.remove(node);
        }
        self.services_with_pod_on(node)
    }

    /// Records whether the host of a silent Node refuses connections. Call [`Self::set_silent`] afterwards.
    pub fn set_refusing(&mut self, node: &Text, is_refusing: bool) {
        let refusing = &mut self.checked_nodes.get_or_insert_default().refusing;
        if is_refusing {
            refusing.insert(node.clone());
        } else {
            refusing.remove(node);
        }
    }

    /// The number of silent Nodes.
    #[must_use]
    pub fn silent_nodes(&self) -> usize {
        self.checked_nodes.as_ref().map_or(0, |nodes| nodes.silent.len())
    }

    pub(super) fn is_on_silent_node(&self, pod: &Pod) -> bool {
        self.checked_nodes
            .as_ref()
            .zip(pod.node.as_ref())
            .is_some_and(|(nodes, node)| nodes.silent.contains(node))
    }

    /// The names of a Service's pods on silent Nodes, unless the Service is exempt.
    ///
    /// The diagnostics and shadow mode connect to no Node. For them, any pod that is listed as neither ready nor serving may be on one.
    pub(super) fn pods_on_silent_nodes(&self, service: &Service) -> HashSet<&str> {
        let is_possible =
            self.options.withdraw_unreachable_nodes && (!self.checks_nodes() || self.silent_nodes() > 0);
        // A headless Service would lose its members' DNS names in a partition. With a Local policy, the proxy of a returning Node would
        // drop traffic until the verdict ends.
        let is_exempt = || {
            let details = self.service_details(&service.namespace, &service.name);
            service.publish_not_ready
                || service.headless
                || details.is_some_and(|details| details.has_local_policy)
        };
        let namespace = (is_possible && !is_exempt()).then(|| self.namespace(&service.namespace));
        let Some(namespace) = namespace.flatten() else { return HashSet::default() };
        if let Some(nodes) = &self.checked_nodes {
            // A host that refuses may only have been unreachable for a moment while its kubelet was stopped, so its evicted pods can be kept.
            let may_still_run = |pod: &Pod| {
                pod.terminating
                    && !pod.ready
                    && pod.node.as_ref().is_some_and(|node| nodes.refusing.contains(node))
            };
            let pods = namespace.pods.pods_of(&service.name);
            return pods
                .filter(|pod| self.is_on_silent_node(pod) && !may_still_run(pod))
                .map(|pod| &*pod.name)
                .collect();
        }
        let endpoints = namespace
            .slices_of(SliceManager::Slices, &service.name)
            .iter()
            .flat_map(|slice| slice.endpoints.iter());
        let idle =
            endpoints.filter(|endpoint| (endpoint.ready, endpoint.serving) == (Some(false), Some(false)));
        idle.filter_map(Endpoint::pod).map(|pod| &**pod).collect()
    }
}
