//! The kinds that are watched, with their API paths and page sizes.

use service_api::crds;

/// A kind that is listed and watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ObjectKind {
    /// Nodes.
    Nodes,
    /// Services.
    Services,
    /// Pods.
    Pods,
    /// EndpointSlices.
    Slices,
    /// Endpoints.
    Endpoints,
    /// ServiceCIDRs.
    Cidrs,
    /// IPAddresses.
    Addresses,
    /// Namespaces.
    Namespaces,
    /// NodePorts, one of this project's CRDs.
    NodePorts,
    /// NodePortRanges, one of this project's CRDs.
    NodePortRanges,
    /// ServicePools, one of this project's CRDs.
    Pools,
}

/// The names of a custom resource. [`ObjectKind`] is a released, exhaustive enum that cannot gain variants, so newer kinds are described by
/// a `CustomKind` instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CustomKind {
    /// The API group.
    pub group: &'static str,
    /// The API version in which the kind is read.
    pub version: &'static str,
    /// The value of the `kind` field in objects.
    pub kind: &'static str,
    /// The plural resource name that URL paths, RBAC rules and metrics use.
    pub plural: &'static str,
}

impl ObjectKind {
    /// API group; empty for the core group.
    #[must_use]
    pub const fn group(self) -> &'static str {
        match self {
            Self::Nodes | Self::Services | Self::Pods | Self::Endpoints | Self::Namespaces => "",
            Self::Slices => "discovery.k8s.io",
            Self::Cidrs | Self::Addresses => "networking.k8s.io",
            Self::NodePorts | Self::NodePortRanges | Self::Pools => crds::GROUP,
        }
    }

    /// The API version in which the kind is read.
    #[must_use]
    pub const fn version(self) -> &'static str {
        match self {
            Self::NodePorts | Self::NodePortRanges | Self::Pools => crds::VERSION,
            _ => "v1",
        }
    }

    /// The value of the `kind` field in objects.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Nodes => "Node",
            Self::Services => "Service",
            Self::Pods => "Pod",
            Self::Slices => "EndpointSlice",
            Self::Endpoints => "Endpoints",
            Self::Cidrs => "ServiceCIDR",
            Self::Addresses => "IPAddress",
            Self::Namespaces => "Namespace",
            Self::NodePorts => "NodePort",
            Self::NodePortRanges => "NodePortRange",
            Self::Pools => "ServicePool",
        }
    }

    /// The plural resource name that URL paths, RBAC rules and metrics use.
    #[must_use]
    pub const fn resource(self) -> &'static str {
        match self {
            Self::Nodes => "nodes",
            Self::Services => "services",
            Self::Pods => "pods",
            Self::Slices => "endpointslices",
            Self::Endpoints => "endpoints",
            Self::Cidrs => "servicecidrs",
            Self::Addresses => "ipaddresses",
            Self::Namespaces => "namespaces",
            Self::NodePorts => "nodeports",
            Self::NodePortRanges => "nodeportranges",
            Self::Pools => "servicepools",
        }
    }

    /// Returns two messages for use when the server does not serve this kind. The first says which feature is disabled, and the second
    /// gives the remedy. Returns `None` for a kind that every supported server has.
    #[must_use]
    pub const fn if_not_served(self) -> Option<(&'static str, &'static str)> {
        const UPGRADE: &str = "this feature needs Kubernetes 1.33 or later";
        const INSTALL: &str = "install the CRDs with `kubectl apply -k manifests/crds`";
        match self {
            Self::Cidrs => Some(("ServiceCIDR support is off", UPGRADE)),
            Self::Addresses => Some(("cluster IP allocation and auditing are off", UPGRADE)),
            Self::NodePorts => Some(("node ports are not recorded", INSTALL)),
            Self::NodePortRanges => Some(("only --service-node-port-range defines node ports", INSTALL)),
            Self::Pools => Some(("pools are off", INSTALL)),
            Self::Nodes | Self::Services | Self::Pods | Self::Slices | Self::Endpoints | Self::Namespaces => {
                None
            }
        }
    }

    /// The path of all objects of this kind.
    #[must_use]
    pub fn path(self) -> String {
        match self.group() {
            "" => format!("/api/{}/{}", self.version(), self.resource()),
            group => format!("/apis/{group}/{}/{}", self.version(), self.resource()),
        }
    }

    /// The number of objects in one page of a list, chosen so that a page has about 1 MB.
    #[must_use]
    pub const fn page_size(self) -> u32 {
        match self {
            // A pod is about 5 KB. A full slice or Endpoints object is much larger.
            Self::Pods => 200,
            Self::Slices => 100,
            Self::Endpoints => 20,
            _ => 250,
        }
    }
}
