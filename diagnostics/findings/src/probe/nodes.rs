//! The sample of nodes on which a probe runs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{self as core, Toleration};
use service_api::keys;

/// The maximum number of nodes in a sample.
pub(super) const MAX_NODES: usize = 4;

#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    /// The node's name, or `None` to let the scheduler choose a node.
    pub(crate) name: Option<String>,
    pub(crate) internal: Vec<IpAddr>,
    pub(crate) external: Vec<IpAddr>,
    pub(crate) tolerations: Vec<Toleration>,
    /// Whether the node is ready, runs Linux, is not cordoned, and has no `node.kubernetes.io/` taint that blocks scheduling.
    usable: bool,
}

impl Node {
    pub(super) fn named(name: &str) -> Self {
        Self { name: Some(name.to_owned()), ..Self::default() }
    }

    fn of(node: &core::Node) -> Self {
        let (spec, status) = (node.spec.as_ref(), node.status.as_ref());
        let addresses = |kind: &str| {
            let all = status.and_then(|status| status.addresses.as_ref()).into_iter().flatten();
            all.filter(|entry| entry.type_ == kind).filter_map(|entry| entry.address.parse().ok()).collect()
        };
        let mut conditions = status.and_then(|status| status.conditions.as_ref()).into_iter().flatten();
        let os = node.metadata.labels.as_ref().and_then(|labels| labels.get(keys::OS));
        let taints = spec.and_then(|spec| spec.taints.as_ref()).into_iter().flatten();
        // Kubernetes' own taints mark the node as unfit. Any other taint reserves the node for certain workloads.
        let (unfit, reserved): (Vec<_>, Vec<_>) = taints
            .filter(|taint| taint.effect != "PreferNoSchedule")
            .partition(|taint| taint.key.starts_with("node.kubernetes.io/"));
        let tolerate = |taint: &core::Taint| Toleration {
            key: Some(taint.key.clone()),
            operator: Some("Exists".to_owned()),
            ..Toleration::default()
        };
        Self {
            name: node.metadata.name.clone(),
            internal: addresses("InternalIP"),
            external: addresses("ExternalIP"),
            tolerations: reserved.into_iter().map(tolerate).collect(),
            usable: conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
                && os.is_none_or(|os| os == "linux")
                && unfit.is_empty()
                && spec.and_then(|spec| spec.unschedulable) != Some(true),
        }
    }

    fn of_pod(pod: &core::Pod) -> Option<Self> {
        let (spec, status) = (pod.spec.as_ref()?, pod.status.as_ref()?);
        let addresses = status.host_ips.iter().flatten().map(|host| &host.ip).chain(&status.host_ip);
        Some(Self {
            internal: addresses.filter_map(|address| address.parse().ok()).collect(),
            tolerations: spec.tolerations.clone().unwrap_or_default(),
            usable: true,
            ..Self::named(spec.node_name.as_ref()?)
        })
    }
}

/// The nodes by name. If the user cannot list nodes, the result has only the nodes on which the Service's pods run.
pub(super) fn by_name(nodes: Option<&[core::Node]>, pods: &[core::Pod]) -> BTreeMap<String, Node> {
    let nodes: Vec<Node> = match nodes {
        Some(nodes) => nodes.iter().map(Node::of).collect(),
        None => pods.iter().filter_map(Node::of_pod).collect(),
    };
    nodes.into_iter().filter_map(|node| Some((node.name.clone()?, node))).collect()
}

/// If all usable nodes without an endpoint are tainted, returns one of them. Otherwise returns `None`, because `sample` already chooses an
/// untainted node without an endpoint.
///
/// Only a node without an endpoint forwards all traffic of its node ports to other nodes, so such a node is worth testing. Testing its node
/// ports does not require a pod on that node.
pub(super) fn tainted_node_without_endpoint(
    nodes: &BTreeMap<String, Node>,
    with_endpoint: &BTreeSet<&str>,
) -> Option<Node> {
    let mut other_nodes =
        nodes.iter().filter(|(name, node)| node.usable && !with_endpoint.contains(name.as_str()));
    if other_nodes.clone().any(|(_, node)| node.tolerations.is_empty()) {
        return None;
    }
    other_nodes.next().map(|(_, node)| node.clone())
}

/// Chooses nodes with an endpoint and nodes without an endpoint, in equal numbers if possible, because comparing the two groups locates a
/// fault.
///
/// A tainted node is chosen only if the Service has an endpoint there.
pub(super) fn sample(nodes: &BTreeMap<String, Node>, with_endpoint: &BTreeSet<&str>) -> Vec<Node> {
    let usable = || nodes.iter().filter(|(_, node)| node.usable);
    let backend_nodes = usable().filter(|(name, _)| with_endpoint.contains(name.as_str()));
    let other_nodes =
        usable().filter(|(name, node)| !with_endpoint.contains(name.as_str()) && node.tolerations.is_empty());
    let mut ranked: Vec<_> = backend_nodes.enumerate().chain(other_nodes.enumerate()).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.truncate(MAX_NODES);
    ranked.sort_by_key(|(_, (name, _))| *name);
    ranked.into_iter().map(|(_, (_, node))| node.clone()).collect()
}
