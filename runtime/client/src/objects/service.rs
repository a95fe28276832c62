//! The fields of Services and IPAddresses that are decoded from API responses.

use std::fmt;

use k8s_openapi::api::{core::v1 as api, networking::v1 as networking};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use prost::Message;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer};

use super::values::object;
use super::{MetaWire, Pairs, list, nullable};
use crate::protobuf::non_zero;

/// A Service without its status.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub struct ServiceWire {
    /// Metadata.
    #[serde(deserialize_with = "object")]
    #[prost(message, required, tag = 1)]
    pub metadata: MetaWire,
    /// Spec.
    #[serde(deserialize_with = "object")]
    #[prost(message, required, tag = 2)]
    pub spec: ServiceSpecWire,
}

/// A Service's whole spec.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceSpecWire {
    /// Type.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 4)]
    pub r#type: String,
    /// The first cluster IP, or the string `None` for a headless Service.
    #[serde(rename = "clusterIP", deserialize_with = "nullable")]
    #[prost(string, tag = 3)]
    pub cluster_ip: String,
    /// The cluster IPs, one of each family.
    #[serde(rename = "clusterIPs", deserialize_with = "list")]
    #[prost(string, repeated, tag = 18)]
    pub cluster_ips: Vec<String>,
    /// Families.
    #[serde(deserialize_with = "list")]
    #[prost(string, repeated, tag = 19)]
    pub ip_families: Vec<String>,
    /// How many families the Service wants.
    #[prost(string, optional, tag = 17)]
    pub ip_family_policy: Option<String>,
    /// The selector, which is empty if the Service has none.
    #[prost(message, repeated, tag = 2)]
    pub selector: Pairs,
    /// Ports.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 1)]
    pub ports: Vec<ServicePortWire>,
    /// Whether pods count as ready regardless of their readiness.
    #[serde(deserialize_with = "nullable")]
    #[prost(bool, tag = 13)]
    pub publish_not_ready_addresses: bool,
    /// Traffic distribution preference.
    #[prost(string, optional, tag = 23)]
    pub traffic_distribution: Option<String>,
    /// `Cluster` or `Local`.
    #[prost(string, optional, tag = 22)]
    pub internal_traffic_policy: Option<String>,
    /// `Cluster`, `Local` or empty.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 11)]
    pub external_traffic_policy: String,
    /// The health check node port, or 0.
    #[serde(deserialize_with = "nullable")]
    #[prost(int32, tag = 12)]
    pub health_check_node_port: i32,
    /// Addresses that something outside Kubernetes routes to the nodes.
    #[serde(rename = "externalIPs", deserialize_with = "list")]
    #[prost(string, repeated, tag = 5)]
    pub external_ips: Vec<String>,
    /// The DNS name of a Service of type `ExternalName`.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 10)]
    pub external_name: String,
    /// `None` or `ClientIP`.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 7)]
    pub session_affinity: String,
    /// The settings of session affinity.
    #[prost(message, optional, tag = 14)]
    pub session_affinity_config: Option<AffinityWire>,
    /// The requested load balancer address.
    #[serde(rename = "loadBalancerIP", deserialize_with = "nullable")]
    #[prost(string, tag = 8)]
    pub load_balancer_ip: String,
    /// The client CIDRs that may reach the load balancer.
    #[serde(deserialize_with = "list")]
    #[prost(string, repeated, tag = 9)]
    pub load_balancer_source_ranges: Vec<String>,
    /// The implementation of the load balancer.
    #[prost(string, optional, tag = 21)]
    pub load_balancer_class: Option<String>,
    /// Whether a load balancer gets node ports.
    #[prost(bool, optional, tag = 20)]
    pub allocate_load_balancer_node_ports: Option<bool>,
}

impl ServiceSpecWire {
    /// Whether the internal and the external traffic policy are `Local`.
    #[must_use]
    pub fn local_policies(&self) -> [bool; 2] {
        [self.internal_traffic_policy.as_deref() == Some("Local"), self.external_traffic_policy == "Local"]
    }
}

/// The settings of session affinity.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub struct AffinityWire {
    /// The settings of affinity by client IP.
    #[serde(rename = "clientIP")]
    #[prost(message, optional, tag = 1)]
    pub client_ip: Option<ClientIpWire>,
}

/// The settings of session affinity by client IP.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub struct ClientIpWire {
    /// How long a client keeps its endpoint, in seconds.
    #[prost(int32, optional, tag = 1)]
    pub timeout_seconds: Option<i32>,
}

/// A Service's port.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub struct ServicePortWire {
    /// Name, may be empty.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 1)]
    pub name: String,
    /// Protocol, TCP if missing.
    #[prost(string, optional, tag = 2)]
    pub protocol: Option<String>,
    /// Number.
    #[prost(int32, tag = 3)]
    pub port: i32,
    /// Number or name of the pods' port.
    #[prost(message, optional, tag = 4)]
    pub target_port: Option<TargetPortWire>,
    /// The node port, or 0.
    #[serde(deserialize_with = "nullable")]
    #[prost(int32, tag = 5)]
    pub node_port: i32,
    /// Application protocol.
    #[prost(string, optional, tag = 6)]
    pub app_protocol: Option<String>,
}

/// An [`IntOrText`] in the form that protobuf gives it.
#[derive(Clone, Deserialize, Message)]
#[serde(from = "IntOrText")]
pub struct TargetPortWire {
    /// Whether `name` applies instead of `number`.
    #[prost(bool, tag = 1)]
    pub is_name: bool,
    /// The number.
    #[prost(int32, tag = 2)]
    pub number: i32,
    /// The name.
    #[prost(string, tag = 3)]
    pub name: String,
}

impl From<IntOrText> for TargetPortWire {
    fn from(port: IntOrText) -> Self {
        match port {
            IntOrText::Int(number) => Self { number, ..Self::default() },
            IntOrText::Text(name) => Self { is_name: true, number: 0, name },
        }
    }
}

/// A port by number or name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IntOrText {
    /// A number.
    Int(i32),
    /// A name.
    Text(String),
}

impl<'de> Deserialize<'de> for IntOrText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct IntOrTextVisitor;
        impl Visitor<'_> for IntOrTextVisitor {
            type Value = IntOrText;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a port number or a port name")
            }
            fn visit_i64<E: serde::de::Error>(self, value: i64) -> Result<IntOrText, E> {
                i32::try_from(value).map(IntOrText::Int).map_err(E::custom)
            }
            fn visit_u64<E: serde::de::Error>(self, value: u64) -> Result<IntOrText, E> {
                i32::try_from(value).map(IntOrText::Int).map_err(E::custom)
            }
            fn visit_str<E>(self, value: &str) -> Result<IntOrText, E> {
                Ok(IntOrText::Text(value.to_owned()))
            }
        }
        deserializer.deserialize_any(IntOrTextVisitor)
    }
}

/// The result has no status.
impl From<ServiceWire> for api::Service {
    fn from(ServiceWire { metadata, spec }: ServiceWire) -> Self {
        let affinity = |config: AffinityWire| api::SessionAffinityConfig {
            client_ip: config.client_ip.map(|ip| api::ClientIPConfig { timeout_seconds: ip.timeout_seconds }),
        };
        // Every field is named, so that this code fails to compile when k8s-openapi adds a field.
        let spec = api::ServiceSpec {
            ports: non_zero(spec.ports.into_iter().map(Into::into).collect()),
            selector: non_zero(spec.selector.into_map()),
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

impl From<ServicePortWire> for api::ServicePort {
    fn from(port: ServicePortWire) -> Self {
        let target = |target: TargetPortWire| {
            if target.is_name { IntOrString::String(target.name) } else { IntOrString::Int(target.number) }
        };
        Self {
            name: non_zero(port.name),
            protocol: port.protocol,
            port: port.port,
            target_port: port.target_port.map(target),
            node_port: non_zero(port.node_port),
            app_protocol: port.app_protocol,
        }
    }
}

/// An `IPAddress`.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub struct IpAddressWire {
    /// Metadata; the name is the address.
    #[serde(deserialize_with = "object")]
    #[prost(message, required, tag = 1)]
    pub metadata: MetaWire,
    /// Spec.
    #[serde(deserialize_with = "object")]
    #[prost(message, required, tag = 2)]
    pub spec: IpAddressSpecWire,
}

/// An `IPAddress`'s spec.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub struct IpAddressSpecWire {
    /// The reference to the owner of the address.
    #[serde(deserialize_with = "object")]
    #[prost(message, required, tag = 1)]
    pub parent_ref: ParentWire,
}

/// The owner of an address.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub struct ParentWire {
    /// API group.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 1)]
    pub group: String,
    /// Resource, such as `services`.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 2)]
    pub resource: String,
    /// Namespace.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 3)]
    pub namespace: String,
    /// Name.
    #[prost(string, tag = 4)]
    pub name: String,
}

impl From<IpAddressWire> for networking::IPAddress {
    fn from(IpAddressWire { metadata, spec }: IpAddressWire) -> Self {
        let ParentWire { group, resource, namespace, name } = spec.parent_ref;
        let parent_ref = networking::ParentReference {
            group: non_zero(group),
            resource,
            namespace: non_zero(namespace),
            name,
        };
        Self { metadata: metadata.into(), spec: networking::IPAddressSpec { parent_ref } }
    }
}
