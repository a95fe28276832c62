//! Services and IPAddresses as the ledger's watches decode them.
//!
//! The status and the managed fields, which make up half of an object, are skipped because no decision depends on them.

use std::collections::BTreeMap;
use std::fmt::Debug;

use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use k8s_openapi::api::networking::v1::{IPAddress, IPAddressSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use serde::{Deserialize, Deserializer};
use service_client::objects::messages;
use service_client::protobuf::{Decoder, decode};

use crate::objects::typed;
use crate::objects::{IdentityWire, ObjectKind, Watched};

/// A kind that can be decoded as [`Trimmed`].
pub(super) trait Trimmable: Sized + Clone + Debug + Send + Sync + 'static {
    const KIND: ObjectKind;
    const DECODE: Decoder<Self>;
    type Spec: for<'de> Deserialize<'de> + Default;

    /// Builds the object from the decoded parts.
    fn of(metadata: ObjectMeta, spec: Self::Spec) -> Self;

    fn metadata(&self) -> &ObjectMeta;
}

impl Trimmable for Service {
    const KIND: ObjectKind = ObjectKind::Services;
    const DECODE: Decoder<Self> = decode::<messages::Service, Self>;
    type Spec = ServiceSpec;

    fn of(metadata: ObjectMeta, spec: ServiceSpec) -> Self {
        Self { metadata, spec: Some(spec), status: None }
    }

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }
}

impl Trimmable for IPAddress {
    const KIND: ObjectKind = ObjectKind::Addresses;
    const DECODE: Decoder<Self> = decode::<messages::IpAddress, Self>;
    type Spec = IPAddressSpec;

    fn of(metadata: ObjectMeta, spec: IPAddressSpec) -> Self {
        Self { metadata, spec }
    }

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }
}

/// A Service or IPAddress as the ledger's watches decode it.
#[derive(Debug, Clone)]
pub struct Trimmed<K>(pub(super) K);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Meta {
    name: Option<String>,
    namespace: Option<String>,
    uid: Option<String>,
    resource_version: Option<String>,
    creation_timestamp: Option<Time>,
    deletion_timestamp: Option<Time>,
    labels: Option<BTreeMap<String, String>>,
    annotations: Option<BTreeMap<String, String>>,
    finalizers: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(bound = "S: Deserialize<'de> + Default")]
struct Parts<S> {
    metadata: Meta,
    #[serde(default)]
    spec: S,
}

impl<'de, K: Trimmable> Deserialize<'de> for Trimmed<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Parts { metadata, spec } = Parts::<K::Spec>::deserialize(deserializer)?;
        let metadata = ObjectMeta {
            name: metadata.name,
            namespace: metadata.namespace,
            uid: metadata.uid,
            resource_version: metadata.resource_version,
            creation_timestamp: metadata.creation_timestamp,
            deletion_timestamp: metadata.deletion_timestamp,
            labels: metadata.labels,
            annotations: metadata.annotations,
            finalizers: metadata.finalizers,
            ..ObjectMeta::default()
        };
        Ok(Self(K::of(metadata, spec)))
    }
}

impl<K: Trimmable> Watched for Trimmed<K> {
    const KIND: ObjectKind = K::KIND;
    const PROTOBUF: Option<Decoder<Self>> = Some(|raw| K::DECODE(raw).map(Self));

    fn version(&self) -> &str {
        typed::version(self.0.metadata())
    }

    fn identity(&self) -> IdentityWire {
        typed::identity(self.0.metadata())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn decoding_skips_the_status_and_the_managed_fields() {
        let object = json!({"kind": "Service", "metadata": {"name": "web", "namespace": "shop", "uid": "u",
                "resourceVersion": "7", "creationTimestamp": "2026-01-01T00:00:00Z", "generation": 3,
                "labels": {"app": "web"}, "annotations": {"a": "b"}, "finalizers": ["x/y"],
                "managedFields": [{"manager": "m", "fieldsV1": {"f:spec": {}}}]},
            "spec": {"clusterIP": "10.96.0.5", "ports": [{"port": 80}]}, "status": {"loadBalancer": {}}});
        let Trimmed(trimmed) = serde_json::from_value::<Trimmed<Service>>(object.clone()).unwrap();
        let mut whole: Service = serde_json::from_value(object).unwrap();
        whole.metadata.managed_fields = None;
        whole.metadata.generation = None;
        whole.status = None;
        assert_eq!(trimmed, whole);
    }
}
