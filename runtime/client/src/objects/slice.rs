//! The fields of EndpointSlices and Endpoints that are decoded from API responses.

use prost::Message;
use serde::Deserialize;

use super::{MetaWire, list, nullable};

/// An `EndpointSlice`.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub struct SliceWire {
    /// Metadata.
    #[prost(message, required, tag = 1)]
    pub metadata: MetaWire,
    /// `IPv4`, `IPv6` or `FQDN`.
    #[prost(string, tag = 4)]
    pub address_type: String,
    /// Endpoints.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 2)]
    pub endpoints: Vec<EndpointWire>,
    /// Ports.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 3)]
    pub ports: Vec<PortWire>,
}

impl SliceWire {
    pub(super) fn omit_empty_references(mut self) -> Self {
        self.endpoints.iter_mut().filter_map(|endpoint| endpoint.target_ref.as_mut()).for_each(omit_empty);
        self
    }
}

/// A port of a slice.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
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
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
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
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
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
#[derive(Clone, Deserialize, Message, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[serde(rename_all = "camelCase", default)]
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

/// Sets the empty fields of a reference to `None`, as they would be after decoding JSON.
fn omit_empty(reference: &mut RefWire) {
    let RefWire { kind, namespace, name, uid, api_version, resource_version, field_path } = reference;
    for field in [kind, namespace, name, uid, api_version, resource_version, field_path] {
        field.take_if(|text| text.is_empty());
    }
}

/// Hints of an endpoint.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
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
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub struct NamedWire {
    /// The name.
    #[prost(string, tag = 1)]
    pub name: String,
}

/// An `Endpoints` object.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub struct EndpointsWire {
    /// Metadata.
    #[prost(message, required, tag = 1)]
    pub metadata: MetaWire,
    /// Subsets.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 2)]
    pub subsets: Vec<SubsetWire>,
}

impl EndpointsWire {
    pub(super) fn omit_empty_references(mut self) -> Self {
        for subset in &mut self.subsets {
            let addresses = subset.addresses.iter_mut().chain(&mut subset.not_ready_addresses);
            addresses.filter_map(|address| address.target_ref.as_mut()).for_each(omit_empty);
        }
        self
    }
}

/// A subset of an `Endpoints` object.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub struct SubsetWire {
    /// Ready addresses.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 1)]
    pub addresses: Vec<AddressWire>,
    /// Addresses that are not ready.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 2)]
    pub not_ready_addresses: Vec<AddressWire>,
    /// Ports.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 3)]
    pub ports: Vec<SubsetPortWire>,
}

/// A port of a subset. Its field numbers differ from those of a slice's port.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub struct SubsetPortWire {
    /// Name, may be empty.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 1)]
    pub name: String,
    /// Number.
    #[prost(int32, optional, tag = 2)]
    pub port: Option<i32>,
    /// Protocol, TCP if missing.
    #[prost(string, optional, tag = 3)]
    pub protocol: Option<String>,
    /// Application protocol.
    #[prost(string, optional, tag = 4)]
    pub app_protocol: Option<String>,
}

/// An address of a subset.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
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
