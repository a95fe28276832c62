//! Services and IPAddresses.

use k8s_openapi::{
    api::{core::v1 as api, networking::v1 as networking},
    apimachinery::pkg::util::intstr,
};
use prost::Message;

use super::{
    Entry, ObjectMeta, convert,
    meta::{map, pairs},
};
use crate::{
    objects::{
        IntOrText, IpAddressSpecWire, IpAddressWire, ParentWire, ServicePortWire, ServiceSpecWire,
        ServiceWire,
    },
    protobuf::non_zero,
};

/// A Service without its status.
#[derive(Message)]
pub struct Service {
    #[prost(message, required, tag = 1)]
    metadata: ObjectMeta,
    #[prost(message, required, tag = 2)]
    spec: ServiceSpec,
}

#[derive(Message)]
struct ServiceSpec {
    #[prost(message, repeated, tag = 1)]
    ports: Vec<ServicePort>,
    #[prost(message, repeated, tag = 2)]
    selector: Vec<Entry>,
    #[prost(string, tag = 3)]
    cluster_ip: String,
    #[prost(string, tag = 4)]
    r#type: String,
    #[prost(string, repeated, tag = 5)]
    external_ips: Vec<String>,
    #[prost(string, tag = 7)]
    session_affinity: String,
    #[prost(string, tag = 8)]
    load_balancer_ip: String,
    #[prost(string, repeated, tag = 9)]
    load_balancer_source_ranges: Vec<String>,
    #[prost(string, tag = 10)]
    external_name: String,
    #[prost(string, tag = 11)]
    external_traffic_policy: String,
    #[prost(int32, tag = 12)]
    health_check_node_port: i32,
    #[prost(bool, tag = 13)]
    publish_not_ready_addresses: bool,
    #[prost(message, optional, tag = 14)]
    session_affinity_config: Option<SessionAffinityConfig>,
    #[prost(string, optional, tag = 17)]
    ip_family_policy: Option<String>,
    #[prost(string, repeated, tag = 18)]
    cluster_ips: Vec<String>,
    #[prost(string, repeated, tag = 19)]
    ip_families: Vec<String>,
    #[prost(bool, optional, tag = 20)]
    allocate_load_balancer_node_ports: Option<bool>,
    #[prost(string, optional, tag = 21)]
    load_balancer_class: Option<String>,
    #[prost(string, optional, tag = 22)]
    internal_traffic_policy: Option<String>,
    #[prost(string, optional, tag = 23)]
    traffic_distribution: Option<String>,
}

#[derive(Message)]
struct ServicePort {
    #[prost(string, tag = 1)]
    name: String,
    #[prost(string, tag = 2)]
    protocol: String,
    #[prost(int32, tag = 3)]
    port: i32,
    #[prost(message, optional, tag = 4)]
    target_port: Option<IntOrString>,
    #[prost(int32, tag = 5)]
    node_port: i32,
    #[prost(string, optional, tag = 6)]
    app_protocol: Option<String>,
}

#[derive(Message)]
struct IntOrString {
    #[prost(bool, tag = 1)]
    is_text: bool,
    #[prost(int32, tag = 2)]
    number: i32,
    #[prost(string, tag = 3)]
    text: String,
}

impl IntOrString {
    fn either<T>(self, number: fn(i32) -> T, text: fn(String) -> T) -> T {
        if self.is_text { text(self.text) } else { number(self.number) }
    }
}

#[derive(Message)]
struct SessionAffinityConfig {
    #[prost(message, optional, tag = 1)]
    client_ip: Option<ClientIpConfig>,
}

#[derive(Message)]
struct ClientIpConfig {
    #[prost(int32, optional, tag = 1)]
    timeout_seconds: Option<i32>,
}

impl From<Service> for ServiceWire {
    fn from(Service { metadata, spec }: Service) -> Self {
        let spec = ServiceSpecWire {
            r#type: spec.r#type,
            cluster_ip: spec.cluster_ip,
            ip_families: spec.ip_families,
            selector: non_zero(pairs(spec.selector)),
            ports: convert(spec.ports),
            publish_not_ready_addresses: spec.publish_not_ready_addresses,
            traffic_distribution: spec.traffic_distribution,
            internal_traffic_policy: spec.internal_traffic_policy,
            external_traffic_policy: non_zero(spec.external_traffic_policy),
        };
        Self { metadata: metadata.into(), spec }
    }
}

impl From<ServicePort> for ServicePortWire {
    fn from(port: ServicePort) -> Self {
        Self {
            name: port.name,
            protocol: non_zero(port.protocol),
            port: port.port,
            target_port: port.target_port.map(|target| target.either(IntOrText::Int, IntOrText::Text)),
            app_protocol: port.app_protocol,
        }
    }
}

impl From<Service> for api::Service {
    fn from(Service { metadata, spec }: Service) -> Self {
        let affinity = |config: SessionAffinityConfig| api::SessionAffinityConfig {
            client_ip: config.client_ip.map(|ip| api::ClientIPConfig { timeout_seconds: ip.timeout_seconds }),
        };
        // Every field is named, so that this code fails to compile when k8s-openapi adds a field.
        let spec = api::ServiceSpec {
            ports: non_zero(convert(spec.ports)),
            selector: map(spec.selector),
            type_: non_zero(spec.r#type),
            session_affinity_config: spec.session_affinity_config.map(affinity),
            cluster_ip: non_zero(spec.cluster_ip),
            cluster_ips: non_zero(spec.cluster_ips),
            ip_families: non_zero(spec.ip_families),
            external_ips: non_zero(spec.external_ips),
            session_affinity: non_zero(spec.session_affinity),
            load_balancer_ip: non_zero(spec.load_balancer_ip),
            load_balancer_source_ranges: non_zero(spec.load_balancer_source_ranges),
            external_name: non_zero(spec.external_name),
            external_traffic_policy: non_zero(spec.external_traffic_policy),
            health_check_node_port: non_zero(spec.health_check_node_port),
            publish_not_ready_addresses: non_zero(spec.publish_not_ready_addresses),
            ip_family_policy: spec.ip_family_policy,
            allocate_load_balancer_node_ports: spec.allocate_load_balancer_node_ports,
            load_balancer_class: spec.load_balancer_class,
            internal_traffic_policy: spec.internal_traffic_policy,
            traffic_distribution: spec.traffic_distribution,
        };
        Self { metadata: metadata.into(), spec: Some(spec), status: None }
    }
}

impl From<ServicePort> for api::ServicePort {
    fn from(port: ServicePort) -> Self {
        let target =
            |target: IntOrString| target.either(intstr::IntOrString::Int, intstr::IntOrString::String);
        Self {
            name: non_zero(port.name),
            protocol: non_zero(port.protocol),
            port: port.port,
            target_port: port.target_port.map(target),
            node_port: non_zero(port.node_port),
            app_protocol: port.app_protocol,
        }
    }
}

#[derive(Message)]
pub struct IpAddress {
    #[prost(message, required, tag = 1)]
    metadata: ObjectMeta,
    #[prost(message, required, tag = 2)]
    spec: IpAddressSpec,
}

#[derive(Message)]
struct IpAddressSpec {
    #[prost(message, required, tag = 1)]
    parent_ref: ParentReference,
}

#[derive(Message)]
struct ParentReference {
    #[prost(string, tag = 1)]
    group: String,
    #[prost(string, tag = 2)]
    resource: String,
    #[prost(string, tag = 3)]
    namespace: String,
    #[prost(string, tag = 4)]
    name: String,
}

impl From<IpAddress> for IpAddressWire {
    fn from(IpAddress { metadata, spec }: IpAddress) -> Self {
        let ParentReference { namespace, name, .. } = spec.parent_ref;
        Self {
            metadata: metadata.into(),
            spec: IpAddressSpecWire { parent_ref: ParentWire { namespace, name } },
        }
    }
}

impl From<IpAddress> for networking::IPAddress {
    fn from(IpAddress { metadata, spec }: IpAddress) -> Self {
        let ParentReference { group, resource, namespace, name } = spec.parent_ref;
        let parent_ref = networking::ParentReference {
            group: non_zero(group),
            resource,
            namespace: non_zero(namespace),
            name,
        };
        Self { metadata: metadata.into(), spec: networking::IPAddressSpec { parent_ref } }
    }
}
