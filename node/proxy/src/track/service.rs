//! The cached fields of a Service.

use std::{net::IpAddr, sync::Arc};

use ipnet::IpNet;
use service_api::{
    address::{Family, parse_lenient},
    keys,
};
use smallvec::SmallVec;

use super::net;
use crate::{
    endpoint::Protocol,
    objects::{IngressWire, ServiceWire},
};

/// The default timeout of session affinity, in seconds: three hours, as in the API.
const DEFAULT_AFFINITY_SECONDS: u32 = 10_800;

/// The cached fields of a Service that has a cluster IP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceInfo {
    /// The Service's cluster IPs.
    pub(crate) cluster_ips: SmallVec<IpAddr, 1>,
    /// The Service's `externalIPs`, which are routed to the nodes by something outside Kubernetes.
    pub(crate) external_ips: Vec<IpAddr>,
    /// The load balancer addresses with `ipMode: VIP`. Packets for such an address reach the node with their destination unchanged.
    pub(crate) vips: Vec<IpAddr>,
    /// The client CIDRs that may reach `vips`. An empty list allows all clients.
    pub(crate) source_ranges: Vec<IpNet>,
    /// The Service's ports.
    pub(crate) ports: SmallVec<PortInfo, 1>,
    /// Whether the Service has `externalTrafficPolicy: Local`.
    pub(crate) external_local: bool,
    /// Whether the Service has `internalTrafficPolicy: Local`.
    pub(crate) internal_local: bool,
    /// The timeout of session affinity in seconds, or `None` without affinity.
    pub(crate) affinity: Option<u32>,
    /// The health check node port, on which load balancers check whether the node has endpoints.
    pub(crate) health_port: Option<u16>,
    /// When the Service was created, in seconds since 1970. If two Services with endpoints claim one address and port, the older one gets it.
    pub(crate) created: i64,
    /// The Service's UID.
    pub(crate) uid: Option<Box<str>>,
    /// The value of the scheduler annotation, which may be invalid.
    pub(crate) scheduler: Option<Box<str>>,
}

/// A port of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PortInfo {
    /// The port's name, which may be empty if the Service has only one port.
    pub(crate) name: Arc<str>,
    /// The port's protocol.
    pub(crate) protocol: Protocol,
    /// The port number.
    pub(crate) port: u16,
    /// The node port.
    pub(crate) node_port: Option<u16>,
}

impl ServiceInfo {
    /// Extracts the cached fields from a decoded Service. Returns `None` if it is headless, is of type ExternalName, or has no cluster IP
    /// yet.
    pub(crate) fn read(wire: &ServiceWire) -> Option<Self> {
        let spec = &wire.spec;
        if spec.kind.as_deref() == Some("ExternalName") {
            return None;
        }
        let mut cluster_ips: SmallVec<IpAddr, 1> = addresses(&spec.cluster_ips).collect();
        if cluster_ips.is_empty() {
            cluster_ips.extend(parse_lenient(&spec.cluster_ip));
        }
        if cluster_ips.is_empty() {
            return None;
        }
        let is_load_balancer = spec.kind.as_deref() == Some("LoadBalancer");
        // The policy is recorded as written, although it has no effect on a Service that has no external frontend.
        let external_local = spec.external_traffic_policy == "Local";
        Some(Self {
            cluster_ips,
            external_ips: addresses(&spec.external_ips).collect(),
            vips: wire.status.load_balancer.ingress.iter().filter_map(vip).collect(),
            source_ranges: spec.load_balancer_source_ranges.iter().filter_map(|text| net(text)).collect(),
            ports: spec.ports.iter().filter_map(PortInfo::read).collect(),
            external_local,
            internal_local: spec.internal_traffic_policy.as_deref() == Some("Local"),
            affinity: (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| {
                let config = spec.session_affinity_config.as_ref();
                config
                    .and_then(|config| u32::try_from(config.client_ip.as_ref()?.timeout_seconds?).ok())
                    .unwrap_or(DEFAULT_AFFINITY_SECONDS)
            }),
            health_port: port_number(spec.health_check_node_port)
                .filter(|_| is_load_balancer && external_local),
            created: wire.metadata.creation_timestamp.unix_seconds().unwrap_or(0),
            uid: (!wire.metadata.uid.is_empty()).then(|| wire.metadata.uid.as_str().into()),
            scheduler: wire.metadata.annotations.get(keys::SCHEDULER).map(Into::into),
        })
    }

    /// Returns the Service's cluster IP of a family.
    pub(crate) fn cluster_ip(&self, family: Family) -> Option<IpAddr> {
        self.cluster_ips.iter().copied().find(|ip| Family::of(*ip) == family)
    }
}

impl PortInfo {
    fn read(wire: &crate::objects::ServicePortWire) -> Option<Self> {
        Some(Self {
            name: wire.name.as_str().into(),
            protocol: Protocol::parse(wire.protocol.as_deref())?,
            port: port_number(wire.port)?,
            node_port: port_number(wire.node_port),
        })
    }
}

fn port_number(number: i32) -> Option<u16> {
    u16::try_from(number).ok().filter(|port| *port != 0)
}

fn addresses(texts: &[String]) -> impl Iterator<Item = IpAddr> + '_ {
    texts.iter().filter_map(|text| parse_lenient(text))
}

/// Returns the address of a load balancer, unless the load balancer terminates connections itself (`ipMode: Proxy`).
fn vip(ingress: &IngressWire) -> Option<IpAddr> {
    if ingress.ip_mode.as_deref() == Some("Proxy") {
        return None;
    }
    parse_lenient(&ingress.ip)
}
