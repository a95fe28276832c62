//! The type into which the endpoint controllers decode the Services that they watch.

use serde::Deserialize;

use super::{
    IdentityWire, MetaWire, ObjectKind, Pairs, ServicePortWire, ServiceSpecWire, ServiceWire, Watched, list,
    messages,
};
use crate::protobuf::{Decoder, decode};

/// A Service, with the fields that the released [`ServiceWire`] cannot gain.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "JsonService")]
#[non_exhaustive]
pub struct WatchedService {
    /// The fields that determine its endpoints.
    pub service: ServiceWire,
    /// Its traffic policies.
    pub policies: TrafficPolicies,
}

/// The traffic policies of a Service. A policy that is not set counts as `Cluster`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TrafficPolicies {
    /// Whether `internalTrafficPolicy` is `Local`.
    pub is_internal_local: bool,
    /// Whether `externalTrafficPolicy` is `Local`.
    pub is_external_local: bool,
}

impl TrafficPolicies {
    pub(super) fn new(internal: Option<&str>, external: Option<&str>) -> Self {
        Self { is_internal_local: internal == Some("Local"), is_external_local: external == Some("Local") }
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct JsonService {
    metadata: MetaWire,
    spec: JsonSpec,
}

/// This repeats the fields of [`ServiceSpecWire`], because `#[serde(flatten)]` would lose the position of an error.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct JsonSpec {
    r#type: String,
    #[serde(rename = "clusterIP")]
    cluster_ip: String,
    #[serde(deserialize_with = "list")]
    ip_families: Vec<String>,
    selector: Option<Pairs>,
    #[serde(deserialize_with = "list")]
    ports: Vec<ServicePortWire>,
    publish_not_ready_addresses: bool,
    traffic_distribution: Option<String>,
    internal_traffic_policy: Option<String>,
    external_traffic_policy: Option<String>,
}

impl From<JsonService> for WatchedService {
    fn from(JsonService { metadata, spec }: JsonService) -> Self {
        let policies = TrafficPolicies::new(
            spec.internal_traffic_policy.as_deref(),
            spec.external_traffic_policy.as_deref(),
        );
        let spec = ServiceSpecWire {
            r#type: spec.r#type,
            cluster_ip: spec.cluster_ip,
            ip_families: spec.ip_families,
            selector: spec.selector,
            ports: spec.ports,
            publish_not_ready_addresses: spec.publish_not_ready_addresses,
            traffic_distribution: spec.traffic_distribution,
        };
        Self { service: ServiceWire { metadata, spec }, policies }
    }
}

impl Watched for WatchedService {
    const KIND: ObjectKind = ObjectKind::Services;
    const PROTOBUF: Option<Decoder<Self>> = Some(decode::<messages::Service, _>);

    fn version(&self) -> &str {
        self.service.version()
    }

    fn identity(&self) -> IdentityWire {
        self.service.identity()
    }
}
