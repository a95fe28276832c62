//! The kinds of objects that the web UI watches.

use k8s_openapi::api::{core::v1 as core, discovery::v1 as discovery, networking::v1 as networking};
use kube::core::ApiResource;
use service_api::crds;
use service_client::objects::ObjectKind;

/// The watched kinds, in the order of their tables.
pub(crate) const KINDS: [ObjectKind; 11] = [
    ObjectKind::Services,
    ObjectKind::Slices,
    ObjectKind::Addresses,
    ObjectKind::Cidrs,
    ObjectKind::NodePorts,
    ObjectKind::NodePortRanges,
    ObjectKind::Pools,
    ObjectKind::LoadBalancerPools,
    ObjectKind::MetalLbPools,
    ObjectKind::Nodes,
    ObjectKind::Namespaces,
];

/// Returns the API resource for a name in a URL path, if the web UI shows objects of that resource.
pub(crate) fn resource(name: &str) -> Option<ApiResource> {
    let shown = [
        ApiResource::erase::<core::Service>(&()),
        ApiResource::erase::<core::Pod>(&()),
        ApiResource::erase::<core::Node>(&()),
        ApiResource::erase::<discovery::EndpointSlice>(&()),
        ApiResource::erase::<networking::IPAddress>(&()),
        ApiResource::erase::<networking::ServiceCIDR>(&()),
        ApiResource::erase::<crds::NodePort>(&()),
        ApiResource::erase::<crds::NodePortRange>(&()),
        ApiResource::erase::<crds::ServicePool>(&()),
        ApiResource::erase::<crds::LoadBalancerPool>(&()),
        ApiResource::erase::<crds::metallb::IPAddressPool>(&()),
    ];
    shown.into_iter().find(|resource| resource.plural == name)
}
