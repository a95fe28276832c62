//! [`Watched`] for kinds that are decoded whole.

use k8s_openapi::api::core::v1::{Namespace, Node, Service, ServiceSpec};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use service_api::crds::metallb::{self, IPAddressPool, L2Advertisement};
use service_api::crds::{self, LoadBalancerPool, NodePort, NodePortRange, ServicePool};

use crate::objects::{CustomKind, IdentityWire, ObjectKind, Watched, salvage, stored};

/// The resource version in the metadata.
pub fn version(meta: &ObjectMeta) -> &str {
    meta.resource_version.as_deref().unwrap_or_default()
}

/// The name, UID and resource version in the metadata.
pub fn identity(meta: &ObjectMeta) -> IdentityWire {
    let text = |field: &Option<String>| field.clone().unwrap_or_default();
    IdentityWire {
        name: text(&meta.name),
        namespace: text(&meta.namespace),
        uid: text(&meta.uid),
        resource_version: text(&meta.resource_version),
    }
}

macro_rules! watched {
    ($($object:ty: $kind:ident $(as $custom:expr)?),* $(,)?) => {
        $(impl Watched for $object {
            const KIND: ObjectKind = ObjectKind::$kind;
            $(const CUSTOM: Option<CustomKind> = Some($custom);)?

            fn version(&self) -> &str {
                version(&self.metadata)
            }

            fn identity(&self) -> IdentityWire {
                identity(&self.metadata)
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
    EndpointSlice: Slices,
    LoadBalancerPool: Pools as CustomKind {
        group: crds::GROUP, version: crds::VERSION, kind: "LoadBalancerPool", plural: "loadbalancerpools"
    },
    IPAddressPool: Pools as CustomKind {
        group: metallb::GROUP, version: metallb::VERSION, kind: "IPAddressPool", plural: "ipaddresspools"
    },
    L2Advertisement: Pools as CustomKind {
        group: metallb::GROUP, version: metallb::VERSION, kind: "L2Advertisement", plural: "l2advertisements"
    },
}

impl Watched for Service {
    const KIND: ObjectKind = ObjectKind::Services;

    fn version(&self) -> &str {
        version(&self.metadata)
    }

    fn identity(&self) -> IdentityWire {
        identity(&self.metadata)
    }

    /// Repairs the status in the first pass, because conditions without a time are common, and a decoding failure restarts the watch.
    fn decode_inline<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Parts {
            metadata: ObjectMeta,
            spec: Option<ServiceSpec>,
            status: Value,
        }
        let Parts { metadata, spec, status } = Parts::deserialize(deserializer)?;
        let mut rest = json!({"status": status});
        stored::repair(&mut rest);
        let status = Option::deserialize(rest["status"].take()).map_err(D::Error::custom)?;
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
                "ignoring the parts of an object that cannot be decoded, in {}",
                fields.join(", ")
            );
            Ok(service)
        })
    }
}
