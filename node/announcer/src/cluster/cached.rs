//! The fields of Services, EndpointSlices and Nodes that the announcer caches.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, NodeAddress, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use service_allocators::load_balancer::{
    ANNOUNCED_CONDITION, ASSIGNED_CONDITION, Labels, announced_addresses, condition, is_served,
    recorded_pools, virtual_addresses,
};
use service_api::{keys, service::spec_of};
use service_client::watch::cache::ObjectName;

use crate::plan::candidates::{CachedNode, EndpointState, ServiceInputs};
use crate::plan::model::NodeId;

/// The settings that select the objects that an announcer serves.
#[derive(Debug)]
pub struct Scope {
    pub node_name: String,
    pub class: Option<String>,
    pub metallb_namespace: Option<String>,
    pub ignore_exclude_label: bool,
}

/// The cached fields of a LoadBalancer Service of the announcer's class.
#[derive(Debug, PartialEq)]
pub struct CachedService {
    pub(super) uid: Option<String>,
    pub(super) resource_version: Option<String>,
    pub(super) labels: Labels,
    pub(super) addresses: Vec<IpAddr>,
    ports: Vec<String>,
    pub(super) is_local: bool,
    pub(super) health_check_port: Option<u16>,
    /// The names of the pools from which the addresses were assigned.
    pub(super) pools: Vec<String>,
    /// Whether load-balancer-controller reports the addresses as assigned. This can be true even if no pool contains them any more.
    pub(super) is_assigned: bool,
    /// The stored `Announced` condition.
    pub(super) announced: Option<Condition>,
    pub(super) announced_addresses: Vec<IpAddr>,
}

/// The cached fields of an EndpointSlice. Of each endpoint, only the node and the state are kept.
#[derive(Debug, PartialEq)]
pub struct CachedSlice {
    pub(super) service: ObjectName,
    is_ipv4: bool,
    ports: Vec<String>,
    endpoints: Vec<(NodeId, EndpointState)>,
}

impl CachedService {
    /// Returns what each node can serve at one of the Service's addresses, given the Service's slices.
    pub fn inputs<'a>(
        &'a self,
        slices: impl Iterator<Item = &'a CachedSlice>,
        address: IpAddr,
    ) -> ServiceInputs<'a> {
        let ports_in = |slice: &'a CachedSlice| slice.ports.iter().filter(|port| self.ports.contains(port));
        let mut best = BTreeMap::new();
        let mut served_ports: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for slice in slices.filter(|slice| self.is_local && slice.is_ipv4 == address.is_ipv4()) {
            let lacks_ports = ports_in(slice).next().is_none();
            for &(node, state) in &slice.endpoints {
                let state = if lacks_ports && state.serves() { EndpointState::LacksPorts } else { state };
                let best_so_far = best.entry(node).or_insert(state);
                *best_so_far = state.max(*best_so_far);
                for port in ports_in(slice).filter(|_| state.serves()) {
                    served_ports.entry(node).or_default().insert(port.as_str());
                }
            }
        }
        ServiceInputs { labels: &self.labels, local_endpoints: self.is_local.then_some(best), served_ports }
    }
}

/// The key by which a proxy matches a Service's port with a slice's port.
fn port_key(name: Option<&str>, protocol: Option<&str>) -> String {
    format!("{}/{}", name.unwrap_or_default(), protocol.unwrap_or("TCP"))
}

impl Scope {
    pub fn to_cached_service(&self, service: Service) -> Option<CachedService> {
        is_served(&service, self.class.as_deref()).then(|| CachedService {
            addresses: virtual_addresses(&service).into_iter().filter(|ip| is_unicast(*ip)).collect(),
            ports: (spec_of(&service).ports.iter().flatten())
                .map(|port| port_key(port.name.as_deref(), port.protocol.as_deref()))
                .collect(),
            is_local: spec_of(&service).external_traffic_policy.as_deref() == Some("Local"),
            health_check_port: spec_of(&service).health_check_node_port.and_then(|port| port.try_into().ok()),
            pools: recorded_pools(&service).map(str::to_owned).collect(),
            is_assigned: condition(&service, ASSIGNED_CONDITION)
                .is_some_and(|assigned| assigned.status == "True"),
            announced: condition(&service, ANNOUNCED_CONDITION).cloned(),
            announced_addresses: announced_addresses(&service),
            uid: service.metadata.uid,
            resource_version: service.metadata.resource_version,
            labels: service.metadata.labels.unwrap_or_default(),
        })
    }

    pub fn to_cached_node(&self, node: Node) -> CachedNode {
        let labels = node.metadata.labels.unwrap_or_default();
        let status = node.status.unwrap_or_default();
        let condition_is_true = |type_| {
            let found = status.conditions.iter().flatten().find(|entry| entry.type_ == type_);
            found.map(|entry| entry.status == "True")
        };
        let is_unavailable = condition_is_true("NetworkUnavailable") == Some(true);
        CachedNode {
            id: NodeId::of(&node.metadata.name.unwrap_or_default()),
            addresses: interface_addresses(status.addresses.as_deref().unwrap_or_default()),
            is_excluded: is_unavailable
                || (labels.contains_key(keys::EXCLUDE_FROM_LOAD_BALANCERS) && !self.ignore_exclude_label),
            is_cordoned: node.spec.is_some_and(|spec| spec.unschedulable == Some(true)),
            is_ready: condition_is_true("Ready") != Some(false),
            labels,
        }
    }
}

/// Returns the addresses that a node certainly has on its interfaces. If the node has an `InternalIP`, addresses of other types are
/// left out, because an `ExternalIP` may belong to a load balancer in front of the node.
fn interface_addresses(listed: &[NodeAddress]) -> Vec<IpAddr> {
    let is_internal = |entry: &NodeAddress| entry.type_ == "InternalIP";
    let has_internal = listed.iter().any(is_internal);
    let on_interfaces = listed.iter().filter(|entry| is_internal(entry) || !has_internal);
    on_interfaces.filter_map(|entry| entry.address.parse().ok()).collect()
}

const fn is_unicast(address: IpAddr) -> bool {
    !(address.is_unspecified() || address.is_multicast() || address.is_loopback())
}

/// Returns `None` for a slice that belongs to no Service or has no IP addresses.
pub fn to_cached_slice(slice: EndpointSlice) -> Option<CachedSlice> {
    let service = slice.metadata.labels?.remove(keys::SERVICE_NAME)?;
    let is_ipv4 = match &*slice.address_type {
        "IPv4" => true,
        "IPv6" => false,
        _ => return None,
    };
    let on_nodes = slice.endpoints.into_iter().flatten().filter_map(|endpoint| {
        let conditions = endpoint.conditions.unwrap_or_default();
        let state = match (conditions.ready, conditions.serving, conditions.terminating) {
            (None | Some(true), ..) => EndpointState::Ready,
            (_, None | Some(true), Some(true)) => EndpointState::Terminating,
            _ => EndpointState::NotServing,
        };
        Some((NodeId::of(&endpoint.node_name?), state))
    });
    let mut endpoints: Vec<_> = on_nodes.collect();
    endpoints.sort_unstable();
    endpoints.dedup();
    let service = ObjectName::new(slice.metadata.namespace.unwrap_or_default(), service);
    let numbered = slice.ports.iter().flatten().filter(|port| port.port.is_some());
    let ports = numbered.map(|port| port_key(port.name.as_deref(), port.protocol.as_deref())).collect();
    Some(CachedSlice { service, is_ipv4, ports, endpoints })
}
