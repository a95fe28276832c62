//! The fields of EndpointSlices and Endpoints that are decoded from API responses.

use serde::Deserialize;

use super::{MetaWire, list};

/// An `EndpointSlice`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SliceWire {
    /// Metadata.
    pub metadata: MetaWire,
    /// `IPv4`, `IPv6` or `FQDN`.
    pub address_type: String,
    /// Endpoints.
    #[serde(deserialize_with = "list")]
    pub endpoints: Vec<EndpointWire>,
    /// Ports.
    #[serde(deserialize_with = "list")]
    pub ports: Vec<PortWire>,
}

/// A port of a slice or of an Endpoints subset.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct PortWire {
    /// Name.
    #[prost(string, optional, tag = 1)]
    pub name: Option<String>,
    /// Protocol.
    #[prost(string, optional, tag = 2)]
    pub protocol: Option<String>,
    /// Number.
    #[prost(int32, optional, tag = 3)]
    pub port: Option<i32>,
    /// Application protocol.
    #[prost(string, optional, tag = 4)]
    pub app_protocol: Option<String>,
}

/// An endpoint of a slice.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct EndpointWire {
    /// Addresses.
    #[serde(deserialize_with = "list")]
    #[prost(string, repeated, tag = 1)]
    pub addresses: Vec<String>,
    /// Conditions.
    #[prost(message, required, tag = 2)]
    pub conditions: EndpointConditionsWire,
    /// Host name.
    #[prost(string, optional, tag = 3)]
    pub hostname: Option<String>,
    /// The object that the endpoint represents, usually a pod.
    #[prost(message, optional, tag = 4)]
    pub target_ref: Option<RefWire>,
    /// Node.
    #[prost(string, optional, tag = 6)]
    pub node_name: Option<String>,
    /// Zone.
    #[prost(string, optional, tag = 7)]
    pub zone: Option<String>,
    /// The zones and nodes that the endpoint should serve.
    #[prost(message, optional, tag = 8)]
    pub hints: Option<HintsWire>,
}

/// An endpoint's conditions.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(default)]
#[prost(skip_debug)]
pub struct EndpointConditionsWire {
    /// Ready for traffic.
    #[prost(bool, optional, tag = 1)]
    pub ready: Option<bool>,
    /// Whether the endpoint can serve traffic, regardless of whether it is terminating.
    #[prost(bool, optional, tag = 2)]
    pub serving: Option<bool>,
    /// Terminating.
    #[prost(bool, optional, tag = 3)]
    pub terminating: Option<bool>,
}

/// A reference to an object.
#[derive(Clone, Debug, Deserialize, prost::Message, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct RefWire {
    /// Kind.
    #[prost(string, optional, tag = 1)]
    pub kind: Option<String>,
    /// Namespace.
    #[prost(string, optional, tag = 2)]
    pub namespace: Option<String>,
    /// Name.
    #[prost(string, optional, tag = 3)]
    pub name: Option<String>,
    /// Uid.
    #[prost(string, optional, tag = 4)]
    pub uid: Option<String>,
    /// Group and version.
    #[prost(string, optional, tag = 5)]
    pub api_version: Option<String>,
    /// Version of the object.
    #[prost(string, optional, tag = 6)]
    pub resource_version: Option<String>,
    /// Part of the object.
    #[prost(string, optional, tag = 7)]
    pub field_path: Option<String>,
}

/// Hints of an endpoint.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct HintsWire {
    /// Zones to serve.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 1)]
    pub for_zones: Vec<NamedWire>,
    /// Nodes to serve.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 2)]
    pub for_nodes: Vec<NamedWire>,
}

/// A zone or a node in an endpoint's hints.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(default)]
#[prost(skip_debug)]
pub struct NamedWire {
    /// The name.
    #[prost(string, tag = 1)]
    pub name: String,
}

/// An `Endpoints` object.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct EndpointsWire {
    /// Metadata.
    pub metadata: MetaWire,
    /// Subsets.
    #[serde(deserialize_with = "list")]
    pub subsets: Vec<SubsetWire>,
}

/// A subset of an `Endpoints` object.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SubsetWire {
    /// Ready addresses.
    #[serde(deserialize_with = "list")]
    pub addresses: Vec<AddressWire>,
    /// Addresses that are not ready.
    #[serde(deserialize_with = "list")]
    pub not_ready_addresses: Vec<AddressWire>,
    /// Ports.
    #[serde(deserialize_with = "list")]
    pub ports: Vec<PortWire>,
}

/// An address of a subset.
#[derive(Clone, Debug, Deserialize, prost::Message)]
#[serde(rename_all = "camelCase", default)]
#[prost(skip_debug)]
pub struct AddressWire {
    /// The address.
    #[prost(string, tag = 1)]
    pub ip: String,
    /// Host name.
    #[prost(string, tag = 3)]
    pub hostname: String,
    /// Node.
    #[prost(string, optional, tag = 4)]
    pub node_name: Option<String>,
    /// The object that the address represents, usually a pod.
    #[prost(message, optional, tag = 2)]
    pub target_ref: Option<RefWire>,
}
