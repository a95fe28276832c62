//! The fields of the Leases of Nodes that are decoded from API responses.

use serde::Deserialize;

use super::{IdentityWire, ObjectKind, Watched};

/// The Lease that a kubelet renews as its heartbeat. It has the name of the Node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NodeLease {
    /// Its name and version.
    pub metadata: IdentityWire,
    /// Its latest renewal.
    pub spec: NodeLeaseSpec,
}

/// The latest renewal of a [`NodeLease`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeLeaseSpec {
    /// A time on the Node's clock. It stays text, because only its changes mean anything to us.
    pub renew_time: Option<String>,
    /// The kubelet renews the Lease after each quarter of this time.
    pub lease_duration_seconds: Option<i64>,
}

impl Watched for NodeLease {
    const KIND: ObjectKind = ObjectKind::Leases;

    fn version(&self) -> &str {
        &self.metadata.resource_version
    }

    fn identity(&self) -> IdentityWire {
        self.metadata.clone()
    }
}
