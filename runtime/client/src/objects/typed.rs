//! Implements [`Watched`] for the k8s-openapi types and the custom resource types. These types contain all fields of an object.

use k8s_openapi::api::core::v1::{Namespace, Node, Pod, Service, ServiceSpec};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use service_api::crds::metallb::{IPAddressPool, L2Advertisement};
use service_api::crds::{LoadBalancerPool, NodePort, NodePortRange, ServicePool};

use crate::objects::{IdentityWire, ObjectKind, Watched, salvage, stored};

/// Implements [`Watched`]. Each entry is `type: kind`.
macro_rules! watched {
    ($($object:ty: $kind:ident),* $(,)?) => {
        $(impl Watched for $object {
            const KIND: ObjectKind = ObjectKind::$kind;

            fn version(&self) -> &str {
                self.metadata.resource_version.as_deref().unwrap_or_default()
            }

            fn identity(&self) -> IdentityWire {
                (&self.metadata).into()
            }
        })*
    };
}

watched! {
    Namespace: Namespaces,
    ServiceCIDR: Cidrs,
    NodePort: NodePorts,
    NodePortRange: NodePortRanges,
    ServicePool: Pools,
    Node: Nodes,
    Pod: Pods,
    EndpointSlice: Slices,
    LoadBalancerPool: LoadBalancerPools,
    IPAddressPool: MetalLbPools,
    L2Advertisement: L2Advertisements,
}

impl Watched for Service {
    const KIND: ObjectKind = ObjectKind::Services;

    fn version(&self) -> &str {
        self.metadata.resource_version.as_deref().unwrap_or_default()
    }

    fn identity(&self) -> IdentityWire {
        (&self.metadata).into()
    }

    /// Always repairs the timestamps in the status before decoding it. A condition without a `lastTransitionTime` is common and would
    /// otherwise fail to decode, which would restart the watch.
    fn decode_inline<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Parts {
            metadata: ObjectMeta,
            spec: Option<ServiceSpec>,
            status: Value,
        }
        let Parts { metadata, spec, status } = Parts::deserialize(deserializer)?;
        let mut status_only = json!({"status": status});
        stored::repair(&mut status_only);
        let status = Option::deserialize(status_only["status"].take()).map_err(D::Error::custom)?;
        Ok(Self { metadata, spec, status })
    }

    fn decode_text(text: &str) -> Result<Self, serde_json::Error> {
        stored::from_slice(text.as_bytes()).or_else(|error| {
            let mut object = stored::parse(text.as_bytes())?;
            stored::repair(&mut object);
            let Some((service, fields)) = salvage::service(object) else { return Err(error) };
            tracing::warn!(
                kind = Self::KIND.resource(),
                object = service.identity().key(),
                %error,
                "ignoring the parts of an object that cannot be decoded; affected fields: {}",
                fields.join(", ")
            );
            Ok(service)
        })
    }
}
