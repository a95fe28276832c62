//! The fields of pods that are decoded from API responses.

use prost::Message;
use serde::Deserialize;

use super::containers::ContainerStatus;
use super::{ConditionWire, Pairs, Time, list};

/// A pod.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub struct PodWire {
    /// Metadata.
    #[prost(message, required, tag = 1)]
    pub metadata: PodMetaWire,
    /// Spec.
    #[prost(message, required, tag = 2)]
    pub spec: PodSpecWire,
    /// Status.
    #[prost(message, required, tag = 3)]
    pub status: PodStatusWire,
}

/// A pod's metadata: no annotations, no owners, no managed fields.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub struct PodMetaWire {
    /// Name of the object.
    #[prost(string, tag = 1)]
    pub name: String,
    /// Namespace, empty for cluster-scoped kinds.
    #[prost(string, tag = 3)]
    pub namespace: String,
    /// Uid of the object.
    #[prost(string, tag = 5)]
    pub uid: String,
    /// Version of the object; a decimal number.
    #[prost(string, tag = 6)]
    pub resource_version: String,
    /// Present if the object is being deleted.
    #[prost(message, optional, tag = 9)]
    pub deletion_timestamp: Option<Time>,
    /// Labels by key.
    #[prost(message, repeated, tag = 11)]
    pub labels: Pairs,
}

/// A pod's spec.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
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
    /// `Always`, `OnFailure` or `Never`.
    #[prost(string, optional, tag = 3)]
    pub restart_policy: Option<String>,
    /// The additional conditions that the pod's readiness depends on.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 28)]
    pub readiness_gates: Vec<ReadinessGate>,
}

/// A readiness gate.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub struct ReadinessGate {
    #[prost(string, tag = 1)]
    pub(super) condition_type: String,
}

/// The fields of a container that determine a pod's ports.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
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
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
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
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub struct PodStatusWire {
    /// Phase.
    #[prost(string, tag = 1)]
    pub phase: String,
    /// Why the pod is in this phase, such as `Evicted`.
    #[prost(string, tag = 4)]
    pub reason: String,
    /// First address.
    #[serde(rename = "podIP")]
    #[prost(string, tag = 6)]
    pub pod_ip: String,
    /// All addresses.
    #[serde(rename = "podIPs", deserialize_with = "list")]
    #[prost(message, repeated, tag = 12)]
    pub pod_ips: Vec<IpWire>,
    /// Conditions.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 2)]
    pub conditions: Vec<ConditionWire>,
    /// The statuses of the containers.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 8)]
    pub container_statuses: Vec<ContainerStatus>,
    /// The statuses of the init containers.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 10)]
    pub init_container_statuses: Vec<ContainerStatus>,
}

/// An address of a pod.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub struct IpWire {
    /// The address.
    #[prost(string, tag = 1)]
    pub ip: String,
}
