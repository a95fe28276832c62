//! The protobuf messages of the watched kinds. Converting a message gives the same value as decoding the object's JSON.

use prost::Message;
use service_client::objects::messages::ObjectMeta;

use crate::objects::{
    CidrSpecWire, EndpointWire, NodeSpecWire, NodeStatusWire, NodeWire, ServiceCidrWire, ServiceSpecWire,
    ServiceStatusWire, ServiceWire, SlicePortWire, SliceWire,
};

fn meta(metadata: ObjectMeta) -> kube::core::ObjectMeta {
    kube::core::ObjectMeta { finalizers: None, ..metadata.into() }
}

/// Replaces a zero value with `None`. Kubernetes omits zero values from JSON, but includes them in protobuf.
fn omit_zero<T: Default + PartialEq>(field: &mut Option<T>) {
    field.take_if(|value| *value == T::default());
}

#[derive(Message)]
pub(super) struct Service {
    #[prost(message, required, tag = 1)]
    metadata: ObjectMeta,
    #[prost(message, required, tag = 2)]
    spec: ServiceSpecWire,
    #[prost(message, required, tag = 3)]
    status: ServiceStatusWire,
}

impl From<Service> for ServiceWire {
    fn from(Service { metadata, mut spec, mut status }: Service) -> Self {
        omit_zero(&mut spec.cluster_ip);
        omit_zero(&mut spec.external_traffic_policy);
        omit_zero(&mut spec.health_check_node_port);
        for port in &mut spec.ports {
            omit_zero(&mut port.name);
            omit_zero(&mut port.node_port);
        }
        for ingress in &mut status.load_balancer.ingress {
            omit_zero(&mut ingress.ip);
        }
        Self { metadata: meta(metadata), spec, status }
    }
}

#[derive(Message)]
pub(super) struct EndpointSlice {
    #[prost(message, required, tag = 1)]
    metadata: ObjectMeta,
    #[prost(message, repeated, tag = 2)]
    endpoints: Vec<EndpointWire>,
    #[prost(message, repeated, tag = 3)]
    ports: Vec<SlicePortWire>,
    #[prost(string, tag = 4)]
    address_type: String,
}

impl From<EndpointSlice> for SliceWire {
    fn from(EndpointSlice { metadata, endpoints, ports, address_type }: EndpointSlice) -> Self {
        Self { metadata: meta(metadata), address_type, endpoints, ports }
    }
}

#[derive(Message)]
pub(super) struct Node {
    #[prost(message, required, tag = 1)]
    metadata: ObjectMeta,
    #[prost(message, required, tag = 2)]
    spec: NodeSpecWire,
    #[prost(message, required, tag = 3)]
    status: NodeStatusWire,
}

impl From<Node> for NodeWire {
    fn from(Node { metadata, spec, status }: Node) -> Self {
        Self { metadata: meta(metadata), spec, status }
    }
}

#[derive(Message)]
pub(super) struct ServiceCidr {
    #[prost(message, required, tag = 1)]
    metadata: ObjectMeta,
    #[prost(message, required, tag = 2)]
    spec: CidrSpecWire,
}

impl From<ServiceCidr> for ServiceCidrWire {
    fn from(ServiceCidr { metadata, spec }: ServiceCidr) -> Self {
        Self { metadata: meta(metadata), spec }
    }
}
