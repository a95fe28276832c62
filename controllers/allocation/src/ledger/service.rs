//! A Service reduced to the fields that matter for allocating its values.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use service_allocators::pools::{Seconds, Value};
use service_allocators::port::Protocols;
use service_allocators::{Claim, ServiceKey, non_canonical_addresses};
use service_api::crds::nodeport::{self, NodePortSpec};
use service_api::service::{CLUSTER_IP_NONE, families, spec_of, stored_cluster_ips};
use service_client::text::Uid;
use smallvec::SmallVec;

use super::labels::PackedLabels;
use super::record::version_of;

/// A cached Service. It is compact for the usual case of one address and no node port.
#[derive(Debug, Clone, PartialEq)]
pub struct CachedService {
    /// Its UID.
    pub uid: Uid,
    /// Its resource version.
    pub version: u64,
    /// When it was created.
    pub created: Seconds,
    /// Whether it has a deletion timestamp. It keeps its values until it is gone.
    pub is_being_deleted: bool,
    service: ServiceKey,
    addresses: SmallVec<IpAddr, 1>,
    pub(super) labels: Option<PackedLabels>,
    extras: Option<Box<Extras>>,
}

/// The fields that few Services need.
#[derive(Debug, Clone, Default, PartialEq)]
struct Extras {
    /// The cluster IPs that are not valid addresses.
    invalid: Vec<String>,
    /// The cluster IPs that have a non-canonical spelling in the spec, each with that spelling.
    non_canonical: Vec<(IpAddr, String)>,
    ports: Vec<(u16, Protocols)>,
    /// The whole Service, while it still needs a cluster IP or a node port.
    pending: Option<Box<Service>>,
    /// The Service reduced to its node ports.
    port_spec: Option<Box<Service>>,
}

impl CachedService {
    /// Builds the cached form of `service`, which has this key and UID.
    pub(crate) fn of(key: &ServiceKey, uid: Uid, service: &Service) -> Self {
        let meta = &service.metadata;
        let is_being_deleted = meta.deletion_timestamp.is_some();
        let Claim { service: key, addresses, invalid, ports } = Claim::with_key(key.clone(), service);
        let extras = Extras {
            invalid,
            non_canonical: non_canonical_addresses(spec_of(service))
                .map(|(address, text)| (address, text.to_owned()))
                .collect(),
            ports,
            pending: (!is_being_deleted && needs_values(spec_of(service))).then(|| Box::new(service.clone())),
            port_spec: reduce_to_node_ports(service).map(Box::new),
        };
        Self {
            uid,
            version: version_of(meta),
            created: meta.creation_timestamp.as_ref().map_or_default(|time| time.0.as_second()),
            is_being_deleted,
            service: key,
            addresses: addresses.into(),
            labels: meta.labels.as_ref().map(PackedLabels::new),
            extras: (extras != Extras::default()).then(|| Box::new(extras)),
        }
    }

    /// Rebuilds a Service that has only the name, the labels, the cluster IPs and the node ports of this cached Service.
    pub(crate) fn to_service(&self) -> Service {
        let mut service = self.port_spec().cloned().unwrap_or_default();
        service.metadata.namespace = Some(self.service.namespace().to_owned());
        service.metadata.name = Some(self.service.name().to_owned());
        service.metadata.labels = self.labels.as_ref().map(PackedLabels::unpack);
        let spec = service.spec.get_or_insert_default();
        spec.cluster_ip = self.addresses.first().map(ToString::to_string);
        spec.cluster_ips = Some(self.addresses.iter().map(ToString::to_string).collect());
        service
    }

    /// The values in its spec, as input for `service_allocators::audit`.
    pub(crate) fn claim(&self) -> Claim {
        Claim {
            service: self.service.clone(),
            addresses: self.addresses.to_vec(),
            invalid: self.invalid().to_vec(),
            ports: self.ports().to_vec(),
        }
    }

    /// Its cluster IPs and node ports.
    pub(crate) fn values(&self) -> impl Iterator<Item = Value> + '_ {
        let addresses = self.addresses.iter().map(|address| Value::Address(*address));
        addresses.chain(self.ports().iter().map(|(port, _)| Value::Port(*port)))
    }

    /// Whether its spec has this cluster IP or node port.
    pub(crate) fn has_value(&self, value: Value) -> bool {
        self.values().any(|candidate| candidate == value)
    }

    /// Its cluster IPs.
    pub fn addresses(&self) -> &[IpAddr] {
        &self.addresses
    }

    /// The cluster IPs in its spec that are not valid addresses.
    pub(crate) fn invalid(&self) -> &[String] {
        self.extras.as_ref().map_or(&[], |extras| &extras.invalid)
    }

    /// The text of this cluster IP in the spec, if that text is not in canonical form.
    pub(crate) fn non_canonical_spelling(&self, address: IpAddr) -> Option<&str> {
        let (_, text) =
            self.extras.as_ref()?.non_canonical.iter().find(|(candidate, _)| *candidate == address)?;
        Some(text)
    }

    /// Its distinct node ports, including the health check node port.
    pub(crate) fn ports(&self) -> &[(u16, Protocols)] {
        self.extras.as_ref().map_or(&[], |extras| &extras.ports)
    }

    /// The whole Service, if it is pending, which means that it still needs a cluster IP or a node port.
    pub(crate) fn pending(&self) -> Option<&Service> {
        self.extras.as_ref()?.pending.as_deref()
    }

    /// The Service reduced to its node ports, if it has any.
    pub(super) fn port_spec(&self) -> Option<&Service> {
        self.extras.as_ref()?.port_spec.as_deref()
    }

    /// The NodePorts that it should have, by name.
    pub(crate) fn node_ports(&self, per_protocol: bool) -> BTreeMap<String, NodePortSpec> {
        self.port_spec().map_or_default(|service| nodeport::of_service(service, per_protocol))
    }
}

/// Whether a Service still needs a cluster IP, a node port or a health check node port.
fn needs_values(spec: &ServiceSpec) -> bool {
    let may_need_second = match spec.ip_family_policy.as_deref() {
        Some("RequireDualStack") => true,
        // Once `ipFamilies` is filled in, it shows whether the cluster had a second family for this Service.
        Some("PreferDualStack") => families(spec).is_empty(),
        _ => false,
    };
    let has_one_address = matches!(stored_cluster_ips(spec), [only] if only != CLUSTER_IP_NONE);
    !service_allocators::missing_values(spec).is_empty() || (may_need_second && has_one_address)
}

/// A Service reduced to the fields that concern node ports, or `None` if it has no node ports.
fn reduce_to_node_ports(service: &Service) -> Option<Service> {
    let spec = spec_of(service);
    let port = |port: &ServicePort| ServicePort {
        name: port.name.clone(),
        node_port: port.node_port,
        protocol: port.protocol.clone(),
        port: port.port,
        ..ServicePort::default()
    };
    let has_port =
        spec.health_check_node_port.is_some() || spec.ports.iter().flatten().any(|p| p.node_port.is_some());
    has_port.then(|| Service {
        metadata: ObjectMeta {
            namespace: service.metadata.namespace.clone(),
            name: service.metadata.name.clone(),
            ..ObjectMeta::default()
        },
        spec: Some(ServiceSpec {
            type_: spec.type_.clone(),
            cluster_ip: spec.cluster_ip.clone(),
            external_traffic_policy: spec.external_traffic_policy.clone(),
            health_check_node_port: spec.health_check_node_port,
            ports: spec.ports.as_ref().map(|ports| ports.iter().map(port).collect()),
            ..ServiceSpec::default()
        }),
        status: None,
    })
}

#[cfg(test)]
mod tests {
    use rstest::rstest;
    use serde_json::json;
    use service_client::objects::ServiceWire;

    use super::*;

    #[test]
    fn a_watched_service_lacks_only_its_status_generation_and_managed_fields() {
        let object = json!({"kind": "Service", "metadata": {"name": "web", "namespace": "shop", "uid": "u",
                "resourceVersion": "7", "creationTimestamp": "2026-01-01T00:00:00Z", "generation": 3,
                "deletionTimestamp": "2026-01-02T00:00:00Z",
                "labels": {"app": "web"}, "annotations": {"a": "b"}, "finalizers": ["x/y"],
                "managedFields": [{"manager": "m", "fieldsV1": {"f:spec": {}}}]},
            "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5"], "selector": {"app": "web"},
                "ports": [{"port": 80, "targetPort": 8080, "name": null},
                    {"name": "b", "port": 53, "protocol": "UDP", "targetPort": "dns", "nodePort": 30053, "appProtocol": "dns"}],
                "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack", "externalIPs": ["192.0.2.7"], "externalName": "a.test",
                "loadBalancerIP": "192.0.2.8", "loadBalancerClass": "a.test/lb", "loadBalancerSourceRanges": ["192.0.2.0/24"],
                "allocateLoadBalancerNodePorts": false, "healthCheckNodePort": 30054, "externalTrafficPolicy": "Local",
                "internalTrafficPolicy": "Cluster", "publishNotReadyAddresses": true, "trafficDistribution": "PreferClose",
                "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 7}}},
            "status": {"loadBalancer": {}}});
        let watched = Service::from(serde_json::from_value::<ServiceWire>(object.clone()).unwrap());
        let mut whole: Service = serde_json::from_value(object).unwrap();
        whole.metadata.managed_fields = None;
        whole.metadata.generation = None;
        whole.status = None;
        assert_eq!(watched, whole);
    }

    #[rstest]
    #[case::single_stack("SingleStack", &[], false)]
    #[case::prefer_dual_stack_in_a_single_stack_cluster("PreferDualStack", &["IPv4"], false)]
    #[case::prefer_dual_stack_in_a_dual_stack_cluster("PreferDualStack", &["IPv4", "IPv6"], true)]
    #[case::prefer_dual_stack_without_families("PreferDualStack", &[], true)]
    #[case::require_dual_stack("RequireDualStack", &["IPv4"], true)]
    fn needs_values_decides_whether_one_address_is_enough(
        #[case] policy: &str,
        #[case] ip_families: &[&str],
        #[case] is_pending: bool,
    ) {
        let spec = json!({"type": "ClusterIP", "clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5"],
            "ipFamilyPolicy": policy, "ipFamilies": ip_families});
        assert_eq!(needs_values(&serde_json::from_value(spec).unwrap()), is_pending);
    }
}
