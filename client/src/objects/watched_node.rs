//! The types into which the endpoint controllers decode the Nodes and the Leases of Nodes that they watch.

use std::net::SocketAddr;

use serde::Deserialize;

use super::kubelet::{DaemonEndpoints, NodeAddress, kubelet_address};
use super::{
    AllocatableWire, ConditionWire, CustomKind, IdentityWire, MetaWire, NodeStatusWire, NodeWire, ObjectKind,
    Watched, list, messages,
};
use crate::protobuf::{Decoder, decode};

/// A Node, with the fields that the released [`NodeWire`] cannot gain.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "JsonNode")]
#[non_exhaustive]
pub struct WatchedNode {
    /// The fields that determine endpoints.
    pub node: NodeWire,
    /// The first `InternalIP` and the kubelet's port, if both are valid.
    pub kubelet: Option<SocketAddr>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct JsonNode {
    metadata: MetaWire,
    status: JsonStatus,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct JsonStatus {
    allocatable: AllocatableWire,
    #[serde(deserialize_with = "list")]
    conditions: Vec<ConditionWire>,
    #[serde(deserialize_with = "list")]
    addresses: Vec<NodeAddress>,
    daemon_endpoints: Option<DaemonEndpoints>,
}

impl From<JsonNode> for WatchedNode {
    fn from(JsonNode { metadata, status }: JsonNode) -> Self {
        let JsonStatus { allocatable, conditions, addresses, daemon_endpoints } = status;
        let node = NodeWire { metadata, status: NodeStatusWire { allocatable, conditions } };
        Self { node, kubelet: kubelet_address(&addresses, daemon_endpoints.as_ref()) }
    }
}

impl Watched for WatchedNode {
    const KIND: ObjectKind = ObjectKind::Nodes;
    const PROTOBUF: Option<Decoder<Self>> = Some(decode::<messages::Node, _>);

    fn version(&self) -> &str {
        self.node.version()
    }

    fn identity(&self) -> IdentityWire {
        self.node.identity()
    }
}

/// The Lease that a kubelet renews as its heartbeat. It has the name of the Node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeLease {
    /// Its name and version.
    pub metadata: IdentityWire,
    /// Its latest renewal.
    pub spec: NodeLeaseSpec,
}

/// The latest renewal of a [`NodeLease`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct NodeLeaseSpec {
    /// A time on the Node's clock. It stays text, because only its changes mean anything to us.
    pub renew_time: Option<String>,
    /// The kubelet renews the Lease after each quarter of this time.
    pub lease_duration_seconds: Option<i64>,
}

impl Watched for NodeLease {
    const KIND: ObjectKind = ObjectKind::Nodes;
    const CUSTOM: Option<CustomKind> =
        Some(CustomKind { group: "coordination.k8s.io", version: "v1", kind: "Lease", plural: "leases" });

    fn version(&self) -> &str {
        &self.metadata.resource_version
    }

    fn identity(&self) -> IdentityWire {
        self.metadata.clone()
    }
}
