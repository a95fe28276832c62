//! EndpointSlices and Endpoints.

use prost::Message;

use super::{ObjectMeta, convert};
use crate::{
    objects::{AddressWire, EndpointWire, EndpointsWire, PortWire, RefWire, SliceWire, SubsetWire},
    protobuf::non_zero,
};

#[derive(Message)]
pub struct EndpointSlice {
    #[prost(message, required, tag = 1)]
    pub metadata: ObjectMeta,
    #[prost(message, repeated, tag = 2)]
    pub endpoints: Vec<EndpointWire>,
    #[prost(message, repeated, tag = 3)]
    pub ports: Vec<PortWire>,
    #[prost(string, tag = 4)]
    pub address_type: String,
}

impl From<EndpointSlice> for SliceWire {
    fn from(EndpointSlice { metadata, mut endpoints, ports, address_type }: EndpointSlice) -> Self {
        endpoints.iter_mut().filter_map(|endpoint| endpoint.target_ref.as_mut()).for_each(omit_empty);
        Self { metadata: metadata.into(), address_type, endpoints, ports }
    }
}

/// Sets the empty fields of a reference to `None`, as they would be after decoding JSON.
fn omit_empty(reference: &mut RefWire) {
    let RefWire { kind, namespace, name, uid, api_version, resource_version, field_path } = reference;
    for field in [kind, namespace, name, uid, api_version, resource_version, field_path] {
        field.take_if(|text| text.is_empty());
    }
}

#[derive(Message)]
pub struct Endpoints {
    #[prost(message, required, tag = 1)]
    pub metadata: ObjectMeta,
    #[prost(message, repeated, tag = 2)]
    pub subsets: Vec<EndpointSubset>,
}

impl From<Endpoints> for EndpointsWire {
    fn from(Endpoints { metadata, subsets }: Endpoints) -> Self {
        Self { metadata: metadata.into(), subsets: convert(subsets) }
    }
}

#[derive(Message)]
pub struct EndpointSubset {
    #[prost(message, repeated, tag = 1)]
    pub addresses: Vec<AddressWire>,
    #[prost(message, repeated, tag = 2)]
    pub not_ready_addresses: Vec<AddressWire>,
    #[prost(message, repeated, tag = 3)]
    pub ports: Vec<EndpointPort>,
}

impl From<EndpointSubset> for SubsetWire {
    fn from(EndpointSubset { mut addresses, mut not_ready_addresses, ports }: EndpointSubset) -> Self {
        let all = addresses.iter_mut().chain(&mut not_ready_addresses);
        all.filter_map(|address| address.target_ref.as_mut()).for_each(omit_empty);
        Self { addresses, not_ready_addresses, ports: convert(ports) }
    }
}

/// A port of Endpoints. Its field numbers differ from the field numbers of a slice's port.
#[derive(Message)]
pub struct EndpointPort {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(int32, tag = 2)]
    pub port: i32,
    #[prost(string, tag = 3)]
    pub protocol: String,
    #[prost(string, optional, tag = 4)]
    pub app_protocol: Option<String>,
}

impl From<EndpointPort> for PortWire {
    fn from(EndpointPort { name, port, protocol, app_protocol }: EndpointPort) -> Self {
        Self { name: non_zero(name), protocol: non_zero(protocol), port: Some(port), app_protocol }
    }
}
