//! The Nodes that one Service assumes to exist, although they are not in the cache.
//!
//! Upstream notices a deleted Node only when it next syncs a Service. The pods may still run, and the Node may be about to register again.
//! We reconcile on more occasions than upstream, so each Service remembers such a Node until upstream would sync it.

use std::sync::Arc;

use service_client::text::Text;

use super::{Index, Namespace};
use crate::objects::{Hints, Node};

impl Namespace {
    pub(super) fn assumed_node(&self, service: &str, node: &str) -> Option<&Node> {
        self.assumed_nodes.get(service)?.get(node)
    }
}

impl Index {
    /// Makes a Service assume that a Node exists.
    pub(crate) fn assume_node(&mut self, (namespace, service): &(Text, Text), name: &Text, node: Node) {
        if let Some(namespace) = self.namespaces.get_mut(namespace) {
            namespace.assumed_nodes.entry(service.clone()).or_default().insert(name.clone(), node);
        }
    }

    /// Makes a Service assume that the Nodes of all its pods exist.
    pub(crate) fn assume_nodes_of_pods(&mut self, namespace: &str, service: &Text) {
        let Some(Namespace { pods, assumed_nodes, .. }) = self.namespaces.get_mut(namespace) else { return };
        let names = pods.pods_of(service).filter_map(|pod| pod.node.as_ref());
        for name in names.filter(|name| !self.nodes.contains_key(*name)) {
            let nodes = assumed_nodes.entry(service.clone()).or_default();
            nodes.entry(name.clone()).or_insert_with(|| node_in_zone(name, None));
        }
    }

    /// Makes each Service assume that the Nodes in its slices exist. This is for the diagnostics, which see no events.
    pub fn assume_nodes_of_slices(&mut self) {
        for Namespace { slices, assumed_nodes, .. } in self.namespaces.values_mut() {
            for (service, set) in slices.iter() {
                for endpoint in set.slices().iter().flat_map(|slice| slice.endpoints.iter()) {
                    if let Some(name) = endpoint.node.as_ref().filter(|name| !self.nodes.contains_key(*name))
                    {
                        let node = node_in_zone(name, endpoint.zone.clone());
                        assumed_nodes.entry(service.clone()).or_default().insert(name.clone(), node);
                    }
                }
            }
        }
    }

    /// Ends the assumptions of a Service. Returns whether it had any.
    pub fn forget_assumed_nodes(&mut self, namespace: &str, service: &str) -> bool {
        self.namespaces
            .get_mut(namespace)
            .is_some_and(|objects| objects.assumed_nodes.remove(service).is_some())
    }
}

fn node_in_zone(name: &Text, zone: Option<Text>) -> Node {
    let zone_hints = Hints { zones: zone.iter().cloned().collect(), ..Hints::default() };
    let node_hints = Arc::new(Hints { zones: zone_hints.zones.clone(), ..Hints::for_node(name) });
    let zone_hints = zone.is_some().then(|| Arc::new(zone_hints));
    Node { zone, cpu: 0, ready: false, control_plane: false, zone_hints, node_hints }
}
