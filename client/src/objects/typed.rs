//! [`Watched`] for kinds that are decoded whole.

use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use service_api::crds::metallb::{self, IPAddressPool, L2Advertisement};
use service_api::crds::{self, LoadBalancerPool, NodePort, NodePortRange, ServicePool};

use crate::objects::{CustomKind, IdentityWire, ObjectKind, Watched};

/// The version that metadata name.
pub fn version(meta: &ObjectMeta) -> &str {
    meta.resource_version.as_deref().unwrap_or_default()
}

/// The object that metadata are of.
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
    Service: Services,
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
