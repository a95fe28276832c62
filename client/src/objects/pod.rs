//! The fields of pods and nodes that are decoded from API responses.

use serde::Deserialize;

use super::kubelet::{DaemonEndpoints, NodeAddress};
use super::{MetaWire, PodMetaWire, list};

/// A condition of a pod or node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConditionWire {
    /// Its type, such as `Ready`.
    pub r#type: String,
    /// `True`, `False` or `Unknown`.
    pub status: String,
    /// When the status last changed, RFC 3339.
    pub last_transition_time: Option<String>,
}

/// A pod.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct PodWire {
    /// Metadata.
    pub metadata: PodMetaWire,
    /// Spec.
    pub spec: PodSpecWire,
    /// Status.
    pub status: PodStatusWire,
}

/// A pod's spec.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct PodSpecWire {
    /// Node the pod is bound to.
    #[prost(string, tag = 10)]
    pub node_name: String,
    /// The requested hostname.
    #[prost(string, tag = 16)]
    pub hostname: String,
    /// The requested subdomain.
    #[prost(string, tag = 17)]
    pub subdomain: String,
    /// Containers.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 2)]
    pub containers: Vec<ContainerWire>,
    /// Init containers; those with restart policy Always are sidecars.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 20)]
    pub init_containers: Vec<ContainerWire>,
}

/// The fields of a container that determine a pod's ports.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct ContainerWire {
    /// `Always` for a sidecar.
    #[prost(string, optional, tag = 24)]
    pub restart_policy: Option<String>,
    /// Ports.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 6)]
    pub ports: Vec<ContainerPortWire>,
}

/// A container's port.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct ContainerPortWire {
    /// Name, may be empty.
    #[prost(string, tag = 1)]
    pub name: String,
    /// Number.
    #[prost(int32, tag = 3)]
    pub container_port: i32,
    /// Protocol, TCP if missing.
    #[prost(string, optional, tag = 4)]
    pub protocol: Option<String>,
}

/// A pod's status.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodStatusWire {
    /// Phase.
    pub phase: String,
    /// First address.
    #[serde(rename = "podIP")]
    pub pod_ip: String,
    /// All addresses.
    #[serde(rename = "podIPs", deserialize_with = "list")]
    pub pod_ips: Vec<IpWire>,
    /// Conditions.
    #[serde(deserialize_with = "list")]
    pub conditions: Vec<ConditionWire>,
}

/// An address of a pod.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(default)]
#[prost(skip_debug)]
pub struct IpWire {
    /// The address.
    #[prost(string, tag = 1)]
    pub ip: String,
}

/// A node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NodeWire {
    /// Metadata.
    pub metadata: MetaWire,
    /// Status.
    pub status: NodeStatusWire,
}

/// A node's status.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeStatusWire {
    /// The resources that are available to pods.
    pub allocatable: AllocatableWire,
    /// Conditions.
    #[serde(deserialize_with = "list")]
    pub conditions: Vec<ConditionWire>,
    #[serde(deserialize_with = "list")]
    pub(super) addresses: Vec<NodeAddress>,
    pub(super) daemon_endpoints: Option<DaemonEndpoints>,
}

/// A node's allocatable resources.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct AllocatableWire {
    /// CPU as a quantity.
    pub cpu: Option<String>,
}
