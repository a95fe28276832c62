//! The fields that the proxy reads from each kind, decoded directly from the API server's responses.
//!
//! The parser skips all other fields, above all `managedFields`, without allocating them. These types exist only while one event is
//! handled, and contain no logic of the proxy. [`crate::track`] caches smaller types.

use std::collections::BTreeMap;

use k8s_openapi::api;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::Resource;
use serde::{Deserialize, Deserializer};
use service_client::objects::{EndpointConditionsWire, HintsWire};

/// Deserializes a list that the API server may omit or send as `null`.
fn list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    Ok(Option::<Vec<T>>::deserialize(deserializer)?.unwrap_or_default())
}

/// Deserializes only the metadata fields that the proxy needs, into the type that kube's watches require.
fn meta<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ObjectMeta, D::Error> {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase", default)]
    struct Wire {
        name: Option<String>,
        namespace: Option<String>,
        uid: Option<String>,
        resource_version: Option<String>,
        creation_timestamp: Option<Time>,
        deletion_timestamp: Option<Time>,
        labels: Option<BTreeMap<String, String>>,
        annotations: Option<BTreeMap<String, String>>,
    }
    let wire = Option::<Wire>::deserialize(deserializer)?.unwrap_or_default();
    Ok(ObjectMeta {
        name: wire.name,
        namespace: wire.namespace,
        uid: wire.uid,
        resource_version: wire.resource_version,
        creation_timestamp: wire.creation_timestamp,
        deletion_timestamp: wire.deletion_timestamp,
        labels: wire.labels,
        annotations: wire.annotations,
        ..ObjectMeta::default()
    })
}

/// The condition that `load-balancer-controller` sets on a Service whose addresses it assigned.
const ASSIGNED_CONDITION: &str = "service-control-plane.io/AddressAssigned";
/// A condition that is set by the node that announces a Service's addresses. The node first checks that no other host has these addresses.
const ANNOUNCED_CONDITION: &str = "service-control-plane.io/Announced";
/// A reason of [`ASSIGNED_CONDITION`]. The condition is true, but the Service's address belongs to a Node or lies in a ServiceCIDR.
const EXCLUDED_REASON: &str = "AddressExcluded";

/// A `Service`.
#[derive(Clone, Debug, Default, Deserialize, Resource)]
#[resource(inherit = api::core::v1::Service)]
#[serde(default)]
pub struct ServiceWire {
    /// Metadata.
    #[serde(deserialize_with = "meta")]
    pub(crate) metadata: ObjectMeta,
    /// Desired state.
    pub(crate) spec: ServiceSpecWire,
    /// The status, with the load balancer's addresses.
    pub(crate) status: ServiceStatusWire,
}
/// A Service's spec.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub(crate) struct ServiceSpecWire {
    /// `ClusterIP`, `NodePort`, `LoadBalancer` or `ExternalName`.
    #[serde(rename = "type")]
    #[prost(string, optional, tag = 4)]
    pub(crate) kind: Option<String>,
    /// The first cluster IP, for objects that are older than `clusterIPs`.
    #[serde(rename = "clusterIP")]
    #[prost(string, optional, tag = 3)]
    pub(crate) cluster_ip: Option<String>,
    /// The cluster IPs, one of each family.
    #[serde(rename = "clusterIPs", deserialize_with = "list")]
    #[prost(string, repeated, tag = 18)]
    pub(crate) cluster_ips: Vec<String>,
    /// Addresses that are routed to the nodes by something outside Kubernetes.
    #[serde(rename = "externalIPs", deserialize_with = "list")]
    #[prost(string, repeated, tag = 5)]
    pub(crate) external_ips: Vec<String>,
    /// The client CIDRs that may reach the load balancer.
    #[serde(deserialize_with = "list")]
    #[prost(string, repeated, tag = 9)]
    pub(crate) load_balancer_source_ranges: Vec<String>,
    /// Ports.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 1)]
    pub(crate) ports: Vec<ServicePortWire>,
    /// `None` or `ClientIP`.
    #[prost(string, optional, tag = 7)]
    pub(crate) session_affinity: Option<String>,
    /// The settings of session affinity.
    #[prost(message, optional, tag = 14)]
    pub(crate) session_affinity_config: Option<AffinityWire>,
    /// `Cluster` or `Local`, for traffic from outside the cluster.
    #[prost(string, optional, tag = 11)]
    pub(crate) external_traffic_policy: Option<String>,
    /// `Cluster` or `Local`, for traffic to the cluster IPs.
    #[prost(string, optional, tag = 22)]
    pub(crate) internal_traffic_policy: Option<String>,
    /// The node port on which load balancers check the health of each node.
    #[prost(int32, optional, tag = 12)]
    pub(crate) health_check_node_port: Option<i32>,
}

/// A port of a Service.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub(crate) struct ServicePortWire {
    /// The port's name.
    #[prost(string, optional, tag = 1)]
    pub(crate) name: Option<String>,
    /// `TCP`, `UDP` or `SCTP`.
    #[prost(string, optional, tag = 2)]
    pub(crate) protocol: Option<String>,
    /// The port number.
    #[prost(int32, tag = 3)]
    pub(crate) port: i32,
    /// The node port.
    #[prost(int32, optional, tag = 5)]
    pub(crate) node_port: Option<i32>,
}

/// The settings of session affinity.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub(crate) struct AffinityWire {
    /// The settings of affinity by client IP.
    #[serde(rename = "clientIP")]
    #[prost(message, optional, tag = 1)]
    pub(crate) client_ip: Option<ClientIpWire>,
}

/// The settings of session affinity by client IP.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub(crate) struct ClientIpWire {
    /// How long a client keeps its endpoint, in seconds.
    #[prost(uint32, optional, tag = 1)]
    pub(crate) timeout_seconds: Option<u32>,
}

/// A Service's status.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub(crate) struct ServiceStatusWire {
    /// The load balancer.
    #[prost(message, required, tag = 1)]
    pub(crate) load_balancer: LoadBalancerWire,
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 2)]
    conditions: Vec<Condition>,
}

impl ServiceStatusWire {
    /// Whether the load balancer addresses certainly belong to this Service alone. Only then may the proxy reject their unused ports. If
    /// another host had such an address, the rejections would cut the cluster off from that host.
    pub(crate) fn owns_addresses(&self) -> bool {
        let true_condition = |kind| {
            self.conditions.iter().find(|condition| condition.kind == kind && condition.status == "True")
        };
        true_condition(ASSIGNED_CONDITION).is_some_and(|assigned| assigned.reason != EXCLUDED_REASON)
            && true_condition(ANNOUNCED_CONDITION).is_some()
    }
}

/// A condition of a Service.
#[derive(Clone, Deserialize, prost::Message)]
#[serde(default)]
struct Condition {
    #[serde(rename = "type")]
    #[prost(string, tag = 1)]
    kind: String,
    #[prost(string, tag = 2)]
    status: String,
    #[prost(string, tag = 5)]
    reason: String,
}

/// A load balancer.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(default)]
#[prost(skip_debug)]
pub(crate) struct LoadBalancerWire {
    /// Its addresses.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 1)]
    pub(crate) ingress: Vec<IngressWire>,
}

/// An address of a load balancer.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub(crate) struct IngressWire {
    /// The address.
    #[prost(string, optional, tag = 1)]
    pub(crate) ip: Option<String>,
    /// `VIP` or `Proxy`; absent means `VIP`.
    #[prost(string, optional, tag = 3)]
    pub(crate) ip_mode: Option<String>,
}

/// An `EndpointSlice`.
#[derive(Clone, Debug, Default, Deserialize, Resource)]
#[resource(inherit = api::discovery::v1::EndpointSlice)]
#[serde(rename_all = "camelCase", default)]
pub struct SliceWire {
    /// Metadata.
    #[serde(deserialize_with = "meta")]
    pub(crate) metadata: ObjectMeta,
    /// `IPv4`, `IPv6` or `FQDN`.
    pub(crate) address_type: String,
    /// Endpoints.
    #[serde(deserialize_with = "list")]
    pub(crate) endpoints: Vec<EndpointWire>,
    /// Ports.
    #[serde(deserialize_with = "list")]
    pub(crate) ports: Vec<SlicePortWire>,
}
/// A port of a slice.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(default)]
#[prost(skip_debug)]
pub(crate) struct SlicePortWire {
    /// The port's name.
    #[prost(string, optional, tag = 1)]
    pub(crate) name: Option<String>,
    /// `TCP`, `UDP` or `SCTP`.
    #[prost(string, optional, tag = 2)]
    pub(crate) protocol: Option<String>,
    /// The port number.
    #[prost(int32, optional, tag = 3)]
    pub(crate) port: Option<i32>,
}

/// An endpoint of a slice.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub(crate) struct EndpointWire {
    /// The endpoint's addresses. Only the first is used.
    #[serde(deserialize_with = "list")]
    #[prost(string, repeated, tag = 1)]
    pub(crate) addresses: Vec<String>,
    /// Conditions.
    #[prost(message, required, tag = 2)]
    pub(crate) conditions: EndpointConditionsWire,
    /// The name of the endpoint's node.
    #[prost(string, optional, tag = 6)]
    pub(crate) node_name: Option<String>,
    /// The topology hints: the zones or nodes that the endpoint should serve.
    #[prost(message, optional, tag = 8)]
    pub(crate) hints: Option<HintsWire>,
}

/// A `Node`.
#[derive(Clone, Debug, Default, Deserialize, Resource)]
#[resource(inherit = api::core::v1::Node)]
#[serde(default)]
pub struct NodeWire {
    /// Metadata.
    #[serde(deserialize_with = "meta")]
    pub(crate) metadata: ObjectMeta,
    /// Desired state.
    pub(crate) spec: NodeSpecWire,
    /// Observed state.
    pub(crate) status: NodeStatusWire,
}
/// A Node's spec.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub(crate) struct NodeSpecWire {
    /// The pod CIDRs of this node.
    #[serde(rename = "podCIDRs", deserialize_with = "list")]
    #[prost(string, repeated, tag = 7)]
    pub(crate) pod_cidrs: Vec<String>,
    /// Taints.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 5)]
    pub(crate) taints: Vec<TaintWire>,
}

/// A taint.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(default)]
#[prost(skip_debug)]
pub(crate) struct TaintWire {
    /// Its key.
    #[prost(string, tag = 1)]
    pub(crate) key: String,
}

/// A Node's status.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(default)]
#[prost(skip_debug)]
pub(crate) struct NodeStatusWire {
    /// Addresses.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 5)]
    pub(crate) addresses: Vec<NodeAddressWire>,
}

/// An address of a Node.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(default)]
#[prost(skip_debug)]
pub(crate) struct NodeAddressWire {
    /// `InternalIP`, `ExternalIP`, `Hostname`, ...
    #[serde(rename = "type")]
    #[prost(string, tag = 1)]
    pub(crate) kind: String,
    /// The address.
    #[prost(string, tag = 2)]
    pub(crate) address: String,
}

/// A `ServiceCIDR`.
#[derive(Clone, Debug, Default, Deserialize, Resource)]
#[resource(inherit = api::networking::v1::ServiceCIDR)]
#[serde(default)]
pub struct ServiceCidrWire {
    /// Metadata.
    #[serde(deserialize_with = "meta")]
    pub(crate) metadata: ObjectMeta,
    /// Desired state.
    pub(crate) spec: CidrSpecWire,
}
/// A ServiceCIDR's spec.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(default)]
#[prost(skip_debug)]
pub(crate) struct CidrSpecWire {
    /// The ranges.
    #[serde(deserialize_with = "list")]
    #[prost(string, repeated, tag = 1)]
    pub(crate) cidrs: Vec<String>,
}
