//! The fields that the proxy reads from Services, slices and ServiceCIDRs, decoded directly from JSON or protobuf.
//!
//! The controllers' types of the same names are not used, because every node would then decode selectors and the `targetRef` of each
//! endpoint. These types exist only while one event is handled. [`crate::track`] caches smaller types.

use prost::Message;
use serde::Deserialize;
use service_api::keys::{ANNOUNCED_CONDITION, ASSIGNED_CONDITION};
use service_client::objects::{
    AffinityWire, ConditionWire, EndpointConditionsWire, HintsWire, MetaWire, PortWire, list, nullable,
};

service_client::watched_wire!(ServiceWire: Services, SliceWire: Slices, ServiceCidrWire: Cidrs);

/// A reason of [`ASSIGNED_CONDITION`]. The condition is true, but the Service's address belongs to a Node or lies in a ServiceCIDR.
const EXCLUDED_REASON: &str = "AddressExcluded";

/// A `Service`.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub struct ServiceWire {
    /// Metadata.
    #[serde(deserialize_with = "nullable")]
    #[prost(message, required, tag = 1)]
    pub(crate) metadata: MetaWire,
    /// Desired state.
    #[prost(message, required, tag = 2)]
    pub(crate) spec: ServiceSpecWire,
    /// The status, with the load balancer's addresses.
    #[prost(message, required, tag = 3)]
    pub(crate) status: ServiceStatusWire,
}

/// A Service's spec.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ServiceSpecWire {
    /// `ClusterIP`, `NodePort`, `LoadBalancer` or `ExternalName`.
    #[serde(rename = "type")]
    #[prost(string, optional, tag = 4)]
    pub(crate) kind: Option<String>,
    /// The first cluster IP, for objects that are older than `clusterIPs`.
    #[serde(rename = "clusterIP", deserialize_with = "nullable")]
    #[prost(string, tag = 3)]
    pub(crate) cluster_ip: String,
    /// The cluster IPs, one of each family.
    #[serde(rename = "clusterIPs", deserialize_with = "list")]
    #[prost(string, repeated, tag = 18)]
    pub(crate) cluster_ips: Vec<String>,
    /// Addresses that are routed to the nodes by something outside Kubernetes.
    #[serde(rename = "externalIPs", deserialize_with = "list")]
    #[prost(string, repeated, tag = 5)]
    pub(crate) external_ips: Vec<String>,
    /// The client CIDRs that may reach the load balancer.
    #[serde(deserialize_with = "list")]
    #[prost(string, repeated, tag = 9)]
    pub(crate) load_balancer_source_ranges: Vec<String>,
    /// Ports.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 1)]
    pub(crate) ports: Vec<ServicePortWire>,
    /// `None` or `ClientIP`.
    #[prost(string, optional, tag = 7)]
    pub(crate) session_affinity: Option<String>,
    /// The settings of session affinity.
    #[prost(message, optional, tag = 14)]
    pub(crate) session_affinity_config: Option<AffinityWire>,
    /// `Cluster` or `Local`, for traffic from outside the cluster.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 11)]
    pub(crate) external_traffic_policy: String,
    /// `Cluster` or `Local`, for traffic to the cluster IPs.
    #[prost(string, optional, tag = 22)]
    pub(crate) internal_traffic_policy: Option<String>,
    /// The node port on which load balancers check the health of each node, or 0.
    #[serde(deserialize_with = "nullable")]
    #[prost(int32, tag = 12)]
    pub(crate) health_check_node_port: i32,
}

/// A port of a Service.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ServicePortWire {
    /// The port's name.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 1)]
    pub(crate) name: String,
    /// `TCP`, `UDP` or `SCTP`.
    #[prost(string, optional, tag = 2)]
    pub(crate) protocol: Option<String>,
    /// The port number.
    #[prost(int32, tag = 3)]
    pub(crate) port: i32,
    /// The node port, or 0.
    #[serde(deserialize_with = "nullable")]
    #[prost(int32, tag = 5)]
    pub(crate) node_port: i32,
}

/// A Service's status.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ServiceStatusWire {
    /// The load balancer.
    #[prost(message, required, tag = 1)]
    pub(crate) load_balancer: LoadBalancerWire,
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 2)]
    conditions: Vec<ConditionWire>,
}

impl ServiceStatusWire {
    /// Whether the load balancer addresses certainly belong to this Service alone. Only then may the proxy reject their unused ports. If
    /// another host had such an address, the rejections would cut the cluster off from that host. An announcer checks for such a host first.
    pub(crate) fn owns_addresses(&self) -> bool {
        let true_condition = |kind| {
            self.conditions.iter().find(|condition| condition.r#type == kind && condition.status == "True")
        };
        true_condition(ASSIGNED_CONDITION).is_some_and(|assigned| assigned.reason != EXCLUDED_REASON)
            && true_condition(ANNOUNCED_CONDITION).is_some()
    }
}

/// A load balancer.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub(crate) struct LoadBalancerWire {
    /// Its addresses.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 1)]
    pub(crate) ingress: Vec<IngressWire>,
}

/// An address of a load balancer.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct IngressWire {
    /// The address, which is empty if the load balancer has only a hostname.
    #[serde(deserialize_with = "nullable")]
    #[prost(string, tag = 1)]
    pub(crate) ip: String,
    /// `VIP` or `Proxy`; absent means `VIP`.
    #[prost(string, optional, tag = 3)]
    pub(crate) ip_mode: Option<String>,
}

/// An `EndpointSlice`.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub struct SliceWire {
    /// Metadata.
    #[serde(deserialize_with = "nullable")]
    #[prost(message, required, tag = 1)]
    pub(crate) metadata: MetaWire,
    /// `IPv4`, `IPv6` or `FQDN`.
    #[prost(string, tag = 4)]
    pub(crate) address_type: String,
    /// Endpoints.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 2)]
    pub(crate) endpoints: Vec<EndpointWire>,
    /// Ports.
    #[serde(deserialize_with = "list")]
    #[prost(message, repeated, tag = 3)]
    pub(crate) ports: Vec<PortWire>,
}

/// An endpoint of a slice.
#[derive(Clone, Deserialize, Message)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct EndpointWire {
    /// The endpoint's addresses. Only the first is used.
    #[serde(deserialize_with = "list")]
    #[prost(string, repeated, tag = 1)]
    pub(crate) addresses: Vec<String>,
    /// Conditions.
    #[prost(message, required, tag = 2)]
    pub(crate) conditions: EndpointConditionsWire,
    /// The name of the endpoint's node.
    #[prost(string, optional, tag = 6)]
    pub(crate) node_name: Option<String>,
    /// The topology hints: the zones or nodes that the endpoint should serve.
    #[prost(message, optional, tag = 8)]
    pub(crate) hints: Option<HintsWire>,
}

/// A `ServiceCIDR`.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub struct ServiceCidrWire {
    /// Metadata.
    #[serde(deserialize_with = "nullable")]
    #[prost(message, required, tag = 1)]
    pub(crate) metadata: MetaWire,
    /// Desired state.
    #[prost(message, required, tag = 2)]
    pub(crate) spec: CidrSpecWire,
}

/// A ServiceCIDR's spec.
#[derive(Clone, Deserialize, Message)]
#[serde(default)]
pub(crate) struct CidrSpecWire {
    /// The ranges.
    #[serde(deserialize_with = "list")]
    #[prost(string, repeated, tag = 1)]
    pub(crate) cidrs: Vec<String>,
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ServiceSpec;
    use serde_json::json;

    use super::*;

    /// This test stops compiling when Kubernetes adds a field to Services. Then either read the field, or list it as ignored.
    #[test]
    fn each_field_of_a_service_is_read_or_ignored_on_purpose() {
        let json = json!({"type": "LoadBalancer", "clusterIP": "10.96.0.1", "clusterIPs": ["10.96.0.1"], "externalIPs": ["192.0.2.1"],
            "loadBalancerSourceRanges": ["192.0.2.0/24"], "ports": [{"port": 80}], "sessionAffinity": "ClientIP",
            "sessionAffinityConfig": {}, "externalTrafficPolicy": "Local", "internalTrafficPolicy": "Cluster",
            "healthCheckNodePort": 30000});
        let read: ServiceSpecWire = serde_json::from_value(json.clone()).unwrap();
        let ServiceSpec {
            type_,
            cluster_ip,
            cluster_ips,
            external_ips,
            load_balancer_source_ranges,
            ports,
            session_affinity,
            session_affinity_config,
            external_traffic_policy,
            internal_traffic_policy,
            health_check_node_port,
            // These take effect through the slices.
            selector: _,
            publish_not_ready_addresses: _,
            traffic_distribution: _,
            // These take effect through the cluster IPs, the node ports and the status.
            ip_families: _,
            ip_family_policy: _,
            allocate_load_balancer_node_ports: _,
            load_balancer_class: _,
            load_balancer_ip: _,
            // Only DNS uses this.
            external_name: _,
        } = serde_json::from_value(json).unwrap();
        assert_eq!(
            (read.kind, Some(read.cluster_ip), Some(read.cluster_ips)),
            (type_, cluster_ip, cluster_ips)
        );
        assert_eq!(Some(read.external_ips), external_ips);
        assert_eq!(Some(read.load_balancer_source_ranges), load_balancer_source_ranges);
        assert_eq!(read.ports[0].port, ports.unwrap()[0].port);
        assert_eq!(read.session_affinity, session_affinity);
        assert_eq!(read.session_affinity_config.is_some(), session_affinity_config.is_some());
        assert_eq!(Some(read.external_traffic_policy), external_traffic_policy);
        assert_eq!(read.internal_traffic_policy, internal_traffic_policy);
        assert_eq!(Some(read.health_check_node_port), health_check_node_port);
    }
}
