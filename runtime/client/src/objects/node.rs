//! The fields of Nodes that are decoded from API responses.

use std::net::{IpAddr, SocketAddr};

use prost::Message;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::{ConditionWire, MetaWire, list, nullable};

/// A Node.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub struct NodeWire {
    /// Metadata.
    #[prost(message, required, tag = 1)]
    pub metadata: MetaWire,
    /// Spec.
    #[serde(deserialize_with = "nullable")]
    #[prost(message, required, tag = 2)]
    pub spec: NodeSpecWire,
    /// Status.
    #[prost(message, required, tag = 3)]
    pub status: NodeStatusWire,
}

impl NodeWire {
    pub(super) fn keep_only_cpu(mut self) -> Self {
        self.status.allocatable.retain(|resource| resource.name == "cpu");
        self
    }
}

/// A Node's spec.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub struct NodeSpecWire {
    /// The pod CIDRs of this Node.
    #[serde(rename = "podCIDRs", deserialize_with = "list")]
    #[prost(string, repeated, tag = 7)]
    pub pod_cidrs: Vec<String>,
    /// Taints.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 5)]
    pub taints: Vec<TaintWire>,
}

/// A taint.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub struct TaintWire {
    /// Its key.
    #[prost(string, tag = 1)]
    pub key: String,
}

/// A Node's status.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeStatusWire {
    /// The resources that are available to pods. Only the CPU is kept.
    #[serde(deserialize_with = "cpu_only")]
    #[prost(message, repeated, tag = 2)]
    pub allocatable: Vec<ResourceWire>,
    /// Conditions.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 4)]
    pub conditions: Vec<ConditionWire>,
    /// Addresses.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 5)]
    pub addresses: Vec<NodeAddressWire>,
    #[prost(message, optional, tag = 6)]
    daemon_endpoints: Option<DaemonEndpoints>,
}

impl NodeStatusWire {
    /// The allocatable CPU, as a quantity.
    #[must_use]
    pub fn cpu(&self) -> Option<&str> {
        self.allocatable.first().map(|cpu| cpu.quantity.text.as_str())
    }

    /// The first `InternalIP` and the kubelet's port, if both are valid.
    #[must_use]
    pub fn kubelet_address(&self) -> Option<SocketAddr> {
        let internal = self.addresses.iter().find(|address| address.r#type == "InternalIP")?;
        let ip: IpAddr = internal.address.parse().ok()?;
        let port = self.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port;
        Some(SocketAddr::new(ip, u16::try_from(port).ok().filter(|port| *port > 0)?))
    }
}

/// An amount of a resource.
#[derive(Clone, Message)]
pub struct ResourceWire {
    #[prost(string, tag = 1)]
    name: String,
    #[prost(message, required, tag = 2)]
    quantity: Quantity,
}

impl ResourceWire {
    /// This quantity of CPU.
    #[must_use]
    pub fn cpu(quantity: &str) -> Self {
        Self { name: "cpu".to_owned(), quantity: Quantity { text: quantity.to_owned() } }
    }
}

#[derive(Clone, Message)]
struct Quantity {
    #[prost(string, tag = 1)]
    text: String,
}

/// Reads the CPU from a map of resources. In a manifest, a quantity may be a number.
fn cpu_only<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<ResourceWire>, D::Error> {
    #[derive(Default, Deserialize)]
    struct Resources {
        cpu: Option<Value>,
    }
    Ok(match nullable::<_, Resources>(deserializer)?.cpu {
        Some(Value::String(text)) => vec![ResourceWire::cpu(&text)],
        Some(Value::Number(number)) => vec![ResourceWire::cpu(&number.to_string())],
        _ => Vec::new(),
    })
}

/// An address of a Node.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub struct NodeAddressWire {
    /// Its type, such as `InternalIP`.
    #[prost(string, tag = 1)]
    pub r#type: String,
    /// The address.
    #[prost(string, tag = 2)]
    pub address: String,
}

#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
struct DaemonEndpoints {
    #[prost(message, optional, tag = 1)]
    kubelet_endpoint: Option<DaemonEndpoint>,
}

#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "PascalCase", default)]
struct DaemonEndpoint {
    #[prost(int32, tag = 1)]
    port: i32,
}
