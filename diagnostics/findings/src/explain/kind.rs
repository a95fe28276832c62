//! The kinds of objects that explanations are built from, and the checks that are skipped if a kind is missing.

use service_api::crds;

/// A kind of object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    /// Services.
    Service,
    /// Pods.
    Pod,
    /// Nodes.
    Node,
    /// EndpointSlices.
    EndpointSlice,
    /// Endpoints.
    Endpoints,
    /// Events.
    Event,
    /// IPAddresses.
    IpAddress,
    /// ServiceCIDRs.
    ServiceCidr,
    /// NodePorts.
    NodePort,
    /// NodePortRanges.
    NodePortRange,
    /// ServicePools.
    ServicePool,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 11] = [
        Self::Service,
        Self::Pod,
        Self::Node,
        Self::EndpointSlice,
        Self::Endpoints,
        Self::Event,
        Self::IpAddress,
        Self::ServiceCidr,
        Self::NodePort,
        Self::NodePortRange,
        Self::ServicePool,
    ];

    /// Returns the kind with this API group and name, or `None` if it is not one of these kinds.
    #[must_use]
    pub(crate) fn named(group: &str, name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name && kind.group() == group)
    }

    /// The API group, the kind and the resource.
    const fn names(self) -> [&'static str; 3] {
        match self {
            Self::Service => ["", "Service", "services"],
            Self::Pod => ["", "Pod", "pods"],
            Self::Node => ["", "Node", "nodes"],
            Self::EndpointSlice => ["discovery.k8s.io", "EndpointSlice", "endpointslices"],
            Self::Endpoints => ["", "Endpoints", "endpoints"],
            Self::Event => ["", "Event", "events"],
            Self::IpAddress => ["networking.k8s.io", "IPAddress", "ipaddresses"],
            Self::ServiceCidr => ["networking.k8s.io", "ServiceCIDR", "servicecidrs"],
            Self::NodePort => [crds::GROUP, "NodePort", "nodeports"],
            Self::NodePortRange => [crds::GROUP, "NodePortRange", "nodeportranges"],
            Self::ServicePool => [crds::GROUP, "ServicePool", "servicepools"],
        }
    }

    /// The API group; empty for the core group.
    #[must_use]
    pub const fn group(self) -> &'static str {
        self.names()[0]
    }

    /// The value of the `kind` field.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.names()[1]
    }

    /// The plural resource name, as used in API paths.
    #[must_use]
    pub const fn resource(self) -> &'static str {
        self.names()[2]
    }

    /// The API path that lists the objects of this kind, in one namespace or in all namespaces.
    #[must_use]
    pub fn path(self, namespace: Option<&str>) -> String {
        let version = if self.group() == crds::GROUP { crds::VERSION } else { "v1" };
        let root = match self.group() {
            "" => format!("/api/{version}"),
            group => format!("/apis/{group}/{version}"),
        };
        match namespace {
            Some(namespace) => format!("{root}/namespaces/{namespace}/{}", self.resource()),
            None => format!("{root}/{}", self.resource()),
        }
    }

    /// Describes the consequence for the diagnosis if the objects of this kind are unavailable.
    #[must_use]
    pub(crate) const fn without(self) -> &'static str {
        match self {
            Self::Service => "Services are not checked",
            Self::Pod => "selectors, target ports and readiness are not checked",
            Self::Node => "nodes are assumed to exist and to be ready, and their networks are not checked",
            Self::EndpointSlice => "published slices are not compared with pods",
            Self::Endpoints => "Endpoints objects are not checked",
            Self::Event => "probe failures and load balancer errors are not shown",
            Self::IpAddress => "address ownership is inferred from Services",
            Self::ServiceCidr => "cluster IPs are not checked against ranges",
            Self::NodePort => "node port ownership is inferred from Services",
            Self::NodePortRange => "a single node port range is assumed",
            Self::ServicePool => "pools are not checked",
        }
    }
}
