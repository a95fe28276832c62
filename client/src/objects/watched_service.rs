//! The type into which the endpoint controllers decode the Services that they watch.

use serde::Deserialize;

use super::{IdentityWire, MetaWire, ObjectKind, ServiceSpecWire, ServiceWire, Watched, messages};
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

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct JsonSpec {
    internal_traffic_policy: Option<String>,
    external_traffic_policy: Option<String>,
    #[serde(flatten)]
    others: ServiceSpecWire,
}

impl From<JsonService> for WatchedService {
    fn from(JsonService { metadata, spec }: JsonService) -> Self {
        let policies = TrafficPolicies::new(
            spec.internal_traffic_policy.as_deref(),
            spec.external_traffic_policy.as_deref(),
        );
        Self { service: ServiceWire { metadata, spec: spec.others }, policies }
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
