//! The fields that the proxy reads from each kind, decoded directly from the API server's responses.
//!
//! The parser skips all other fields, above all `managedFields`, without allocating them. These types exist only while one event is
//! handled, and contain no logic of the proxy. [`crate::track`] caches smaller types.

use std::collections::BTreeMap;

use k8s_openapi::api;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::Resource;
use serde::{Deserialize, Deserializer};
pub use service_client::objects::{EndpointConditionsWire as ConditionsWire, HintsWire, NamedWire};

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
/// An internal annotation, which the proxy adds to a [`ServiceWire`] if the conditions above show that the Service owns its addresses. A
/// user cannot forge the annotation, because the API server rejects this key.
const ASSIGNED_MARKER: &str = "status: AddressAssigned";

/// A Service as it is decoded.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct DecodedService {
    #[serde(deserialize_with = "meta")]
    pub metadata: ObjectMeta,
    pub spec: ServiceSpecWire,
    pub status: DecodedStatus,
}

/// [`ServiceStatusWire`] with the conditions.
#[derive(Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct DecodedStatus {
    #[prost(message, required, tag = 1)]
    pub load_balancer: LoadBalancerWire,
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 2)]
    conditions: Vec<Condition>,
}

#[derive(Deserialize, prost::Message)]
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

impl DecodedStatus {
    /// Whether the load balancer addresses certainly belong to this Service alone. Only then may the proxy reject their unused ports. If
    /// another host had such an address, the rejections would cut the cluster off from that host.
    fn owns_addresses(&self) -> bool {
        let true_condition = |kind| {
            self.conditions.iter().find(|condition| condition.kind == kind && condition.status == "True")
        };
        true_condition(ASSIGNED_CONDITION).is_some_and(|assigned| assigned.reason != EXCLUDED_REASON)
            && true_condition(ANNOUNCED_CONDITION).is_some()
    }
}

impl From<DecodedService> for ServiceWire {
    fn from(DecodedService { mut metadata, spec, status }: DecodedService) -> Self {
        if status.owns_addresses() {
            metadata.annotations.get_or_insert_default().insert(ASSIGNED_MARKER.to_owned(), String::new());
        }
        Self { metadata, spec, status: ServiceStatusWire { load_balancer: status.load_balancer } }
    }
}

impl ServiceWire {
    pub(crate) fn annotation(&self, key: &str) -> Option<&str> {
        self.metadata.annotations.as_ref()?.get(key).map(String::as_str)
    }

    /// Whether `load-balancer-controller` assigned the addresses and a node announces them. The Service's address pool annotation does not
    /// prove this, because the Service's author can write that annotation.
    pub(crate) fn has_assigned_addresses(&self) -> bool {
        self.annotation(ASSIGNED_MARKER).is_some()
    }
}

/// A `Service`.
#[derive(Clone, Debug, Default, Deserialize, Resource)]
#[resource(inherit = api::core::v1::Service)]
#[serde(from = "DecodedService")]
pub struct ServiceWire {
    /// Metadata.
    pub metadata: ObjectMeta,
    /// Desired state.
    pub spec: ServiceSpecWire,
    /// The status, with the load balancer's addresses.
    pub status: ServiceStatusWire,
}
/// A Service's spec.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct ServiceSpecWire {
    /// `ClusterIP`, `NodePort`, `LoadBalancer` or `ExternalName`.
    #[serde(rename = "type")]
    #[prost(string, optional, tag = 4)]
    pub kind: Option<String>,
    /// The first cluster IP, for objects that are older than `clusterIPs`.
    #[serde(rename = "clusterIP")]
    #[prost(string, optional, tag = 3)]
    pub cluster_ip: Option<String>,
    /// The cluster IPs, one of each family.
    #[serde(rename = "clusterIPs", deserialize_with = "list")]
    #[prost(string, repeated, tag = 18)]
    pub cluster_ips: Vec<String>,
    /// Addresses that are routed to the nodes by something outside Kubernetes.
    #[serde(rename = "externalIPs", deserialize_with = "list")]
    #[prost(string, repeated, tag = 5)]
    pub external_ips: Vec<String>,
    /// The client CIDRs that may reach the load balancer.
    #[serde(deserialize_with = "list")]
    #[prost(string, repeated, tag = 9)]
    pub load_balancer_source_ranges: Vec<String>,
    /// Ports.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 1)]
    pub ports: Vec<ServicePortWire>,
    /// `None` or `ClientIP`.
    #[prost(string, optional, tag = 7)]
    pub session_affinity: Option<String>,
    /// The settings of session affinity.
    #[prost(message, optional, tag = 14)]
    pub session_affinity_config: Option<AffinityWire>,
    /// `Cluster` or `Local`, for traffic from outside the cluster.
    #[prost(string, optional, tag = 11)]
    pub external_traffic_policy: Option<String>,
    /// `Cluster` or `Local`, for traffic to the cluster IPs.
    #[prost(string, optional, tag = 22)]
    pub internal_traffic_policy: Option<String>,
    /// The node port on which load balancers check the health of each node.
    #[prost(int32, optional, tag = 12)]
    pub health_check_node_port: Option<i32>,
}

/// A port of a Service.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct ServicePortWire {
    /// The port's name.
    #[prost(string, optional, tag = 1)]
    pub name: Option<String>,
    /// `TCP`, `UDP` or `SCTP`.
    #[prost(string, optional, tag = 2)]
    pub protocol: Option<String>,
    /// The port number.
    #[prost(int32, tag = 3)]
    pub port: i32,
    /// The node port.
    #[prost(int32, optional, tag = 5)]
    pub node_port: Option<i32>,
}

/// The settings of session affinity.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct AffinityWire {
    /// The settings of affinity by client IP.
    #[serde(rename = "clientIP")]
    #[prost(message, optional, tag = 1)]
    pub client_ip: Option<ClientIpWire>,
}

/// The settings of session affinity by client IP.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct ClientIpWire {
    /// How long a client keeps its endpoint, in seconds.
    #[prost(uint32, optional, tag = 1)]
    pub timeout_seconds: Option<u32>,
}

/// A Service's status.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct ServiceStatusWire {
    /// The load balancer.
    #[prost(message, required, tag = 1)]
    pub load_balancer: LoadBalancerWire,
}

/// A load balancer.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(default)]
#[prost(skip_debug)]
pub struct LoadBalancerWire {
    /// Its addresses.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 1)]
    pub ingress: Vec<IngressWire>,
}

/// An address of a load balancer.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct IngressWire {
    /// The address.
    #[prost(string, optional, tag = 1)]
    pub ip: Option<String>,
    /// `VIP` or `Proxy`; absent means `VIP`.
    #[prost(string, optional, tag = 3)]
    pub ip_mode: Option<String>,
}

/// An `EndpointSlice`.
#[derive(Clone, Debug, Default, Deserialize, Resource)]
#[resource(inherit = api::discovery::v1::EndpointSlice)]
#[serde(rename_all = "camelCase", default)]
pub struct SliceWire {
    /// Metadata.
    #[serde(deserialize_with = "meta")]
    pub metadata: ObjectMeta,
    /// `IPv4`, `IPv6` or `FQDN`.
    pub address_type: String,
    /// Endpoints.
    #[serde(deserialize_with = "list")]
    pub endpoints: Vec<EndpointWire>,
    /// Ports.
    #[serde(deserialize_with = "list")]
    pub ports: Vec<SlicePortWire>,
}
/// A port of a slice.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(default)]
#[prost(skip_debug)]
pub struct SlicePortWire {
    /// The port's name.
    #[prost(string, optional, tag = 1)]
    pub name: Option<String>,
    /// `TCP`, `UDP` or `SCTP`.
    #[prost(string, optional, tag = 2)]
    pub protocol: Option<String>,
    /// The port number.
    #[prost(int32, optional, tag = 3)]
    pub port: Option<i32>,
}

/// An endpoint of a slice.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct EndpointWire {
    /// The endpoint's addresses. Only the first is used.
    #[serde(deserialize_with = "list")]
    #[prost(string, repeated, tag = 1)]
    pub addresses: Vec<String>,
    /// Conditions.
    #[prost(message, required, tag = 2)]
    pub conditions: ConditionsWire,
    /// The name of the endpoint's node.
    #[prost(string, optional, tag = 6)]
    pub node_name: Option<String>,
    /// The topology hints: the zones or nodes that the endpoint should serve.
    #[prost(message, optional, tag = 8)]
    pub hints: Option<HintsWire>,
}

/// A `Node`.
#[derive(Clone, Debug, Default, Deserialize, Resource)]
#[resource(inherit = api::core::v1::Node)]
#[serde(default)]
pub struct NodeWire {
    /// Metadata.
    #[serde(deserialize_with = "meta")]
    pub metadata: ObjectMeta,
    /// Desired state.
    pub spec: NodeSpecWire,
    /// Observed state.
    pub status: NodeStatusWire,
}
/// A Node's spec.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct NodeSpecWire {
    /// The pod CIDRs of this node.
    #[serde(rename = "podCIDRs", deserialize_with = "list")]
    #[prost(string, repeated, tag = 7)]
    pub pod_cidrs: Vec<String>,
    /// Taints.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 5)]
    pub taints: Vec<TaintWire>,
}

/// A taint.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(default)]
#[prost(skip_debug)]
pub struct TaintWire {
    /// Its key.
    #[prost(string, tag = 1)]
    pub key: String,
}

/// A Node's status.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(default)]
#[prost(skip_debug)]
pub struct NodeStatusWire {
    /// Addresses.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 5)]
    pub addresses: Vec<NodeAddressWire>,
}

/// An address of a Node.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(default)]
#[prost(skip_debug)]
pub struct NodeAddressWire {
    /// `InternalIP`, `ExternalIP`, `Hostname`, ...
    #[serde(rename = "type")]
    #[prost(string, tag = 1)]
    pub kind: String,
    /// The address.
    #[prost(string, tag = 2)]
    pub address: String,
}

/// A `ServiceCIDR`.
#[derive(Clone, Debug, Default, Deserialize, Resource)]
#[resource(inherit = api::networking::v1::ServiceCIDR)]
#[serde(default)]
pub struct ServiceCidrWire {
    /// Metadata.
    #[serde(deserialize_with = "meta")]
    pub metadata: ObjectMeta,
    /// Desired state.
    pub spec: CidrSpecWire,
}
/// A ServiceCIDR's spec.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(default)]
#[prost(skip_debug)]
pub struct CidrSpecWire {
    /// The ranges.
    #[serde(deserialize_with = "list")]
    #[prost(string, repeated, tag = 1)]
    pub cidrs: Vec<String>,
}
