//! Counts anomalies on demand. An anomaly is a selected pod that is not an endpoint, or a Service whose slices and Endpoints disagree.

use service_api::keys;

use super::verdict::{EndpointRules, LeftOut};
use super::{Index, Namespace};
use crate::objects::{Service, SliceManager};

/// The number of anomalies of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Anomalies {
    /// The number of selected pods that are not endpoints, for each reason in [`LeftOut::OF_SLICES`]. A pod counts once for each Service
    /// that leaves it out.
    pub left_out: [usize; LeftOut::OF_SLICES.len()],
    /// Services whose `Endpoints` and slices do not have the same number of ready addresses.
    pub disagreements: usize,
}

impl Index {
    /// Adds the anomalies of a namespace to `totals`.
    pub(crate) fn count_anomalies(&self, namespace: &str, totals: &mut Anomalies) {
        let Some(ns_cache) = self.namespace(namespace) else { return };
        for service in ns_cache.services.values().filter(|service| service.selects_pods()) {
            let rules = EndpointRules::new(self, service);
            // Only the slices leave out a pod whose Node is missing.
            let mut may_disagree = false;
            for pod in ns_cache.pods.pods_of(&service.name) {
                let node_exists = pod.node.as_ref().is_some_and(|node| !self.is_node_gone(node));
                let pod_reason = rules.left_out(pod, node_exists);
                may_disagree |= pod_reason == Some(LeftOut::NodeUnknown);
                if let Some(index) = LeftOut::OF_SLICES.iter().position(|reason| Some(*reason) == pod_reason)
                {
                    totals.left_out[index] += 1;
                }
            }
            totals.disagreements += usize::from(!may_disagree && ready_counts_differ(ns_cache, service));
        }
    }
}

/// Whether a Service's `Endpoints` object and its slices have different numbers of ready addresses.
///
/// The `Endpoints` object has only the primary IP family, and omits pods that have none of the target ports. The comparison therefore
/// skips the slices of the secondary family and the slices of such pods. A truncated `Endpoints` object is not compared.
fn ready_counts_differ(ns_cache: &Namespace, service: &Service) -> bool {
    let Some(object) = ns_cache.endpoints.get(&service.name) else { return false };
    // The object must come from the Endpoints controller, and its addresses must have been read.
    let is_comparable = object.is_managed() && object.digest.is_some();
    if !is_comparable || object.annotations.get(keys::OVER_CAPACITY).is_some() {
        return false;
    }
    let Some(family) = service.families.first() else { return false };
    let slices = ns_cache.slices_of(SliceManager::Slices, &service.name).iter();
    let of_primary_family = slices.filter(|slice| slice.family == *family && !slice.deleting);
    let with_ports = of_primary_family.filter(|slice| !slice.ports.is_empty() || service.ports.is_empty());
    let ready: usize = with_ports.map(|slice| slice.endpoints.iter().filter(|e| e.is_ready()).count()).sum();
    ready != object.ready
}
