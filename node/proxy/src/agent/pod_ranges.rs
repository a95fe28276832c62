//! Checks `--cluster-cidr` against the node's pods, without I/O.

use std::net::IpAddr;

use ipnet::IpNet;
use service_api::address::Family;

use crate::{config::LocalTraffic, endpoint::ServiceKey, sync::PlanInputs};

/// Why traffic from the node's pods is not recognized.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Mismatch {
    #[error("--cluster-cidr has no {0} range")]
    NoRange(Family),
    #[error("the Node's podCIDR {0} is outside --cluster-cidr")]
    PodCidr(IpNet),
    #[error("the local endpoint {0} of Service {1} is outside --cluster-cidr")]
    Endpoint(IpAddr, ServiceKey),
}

/// Compares `--cluster-cidr` with the Node's pod CIDRs and with the local endpoints of the Service `key`, in one IP family. Returns the
/// first mismatch.
pub(super) fn check(inputs: PlanInputs<'_>, key: &ServiceKey, family: Family) -> Option<Mismatch> {
    inputs.cluster.service(key)?.cluster_ip(family)?;
    if !matches!(inputs.settings.local_traffic, LocalTraffic::Unknown | LocalTraffic::ClusterCidrs(_)) {
        return None;
    }
    let (nets, node) = (inputs.node.pod_nets(inputs.settings, family), inputs.node);
    if nets.is_empty() {
        return Some(Mismatch::NoRange(family));
    }
    let mut pod_cidrs = node.info.pod_cidrs.iter().filter(|cidr| Family::of(cidr.addr()) == family);
    if let Some(cidr) = pod_cidrs.find(|cidr| !nets.iter().any(|net| net.contains(*cidr))) {
        return Some(Mismatch::PodCidr(*cidr));
    }
    let slices = inputs.cluster.slices(key)?.values().filter(|slice| slice.family == family);
    let mut local = slices
        .flat_map(|slice| &slice.endpoints)
        .filter(|endpoint| endpoint.local)
        .map(|endpoint| endpoint.ip);
    // A pod on the host's network has an address of the node.
    let is_node_address = |ip: &IpAddr| node.info.addresses.contains(ip) || node.interfaces.contains(ip);
    local
        .find(|ip| !nets.iter().any(|net| net.contains(ip)) && !is_node_address(ip))
        .map(|ip| Mismatch::Endpoint(ip, key.clone()))
}
