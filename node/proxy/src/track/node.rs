//! The cached fields of the proxy's own Node.

use std::{net::IpAddr, sync::Arc};

use ipnet::IpNet;
use service_api::{
    address::{Family, parse_lenient},
    keys,
};
use service_client::objects::NodeWire;

use super::net;

/// The taint that the cluster autoscaler sets on a node that it is about to delete.
const TO_BE_DELETED: &str = "ToBeDeletedByClusterAutoscaler";

/// The cached fields of a Node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeInfo {
    /// The node's zone.
    pub(crate) zone: Option<Arc<str>>,
    /// The node's addresses, internal ones first.
    pub(crate) addresses: Vec<IpAddr>,
    /// The node's pod CIDRs.
    pub(crate) pod_cidrs: Vec<IpNet>,
    /// Whether the node is being deleted or is about to be, so that load balancers should stop using it.
    pub(crate) leaving: bool,
}

impl NodeInfo {
    /// Extracts the cached fields from a decoded Node.
    pub(crate) fn read(wire: &NodeWire) -> Self {
        let addresses_of_type = |kind: &'static str| {
            let all = wire.status.addresses.iter().filter(move |address| address.r#type == kind);
            all.filter_map(|address| parse_lenient(&address.address))
        };
        Self {
            zone: wire.metadata.labels.get(keys::ZONE).map(Into::into),
            addresses: addresses_of_type("InternalIP").chain(addresses_of_type("ExternalIP")).collect(),
            pod_cidrs: wire.spec.pod_cidrs.iter().filter_map(|text| net(text)).collect(),
            leaving: wire.metadata.deletion_timestamp.is_some()
                || wire.spec.taints.iter().any(|taint| taint.key == TO_BE_DELETED),
        }
    }

    /// Returns the node's primary address of a family.
    pub(crate) fn primary(&self, family: Family) -> Option<IpAddr> {
        self.addresses.iter().copied().find(|ip| Family::of(*ip) == family)
    }
}
