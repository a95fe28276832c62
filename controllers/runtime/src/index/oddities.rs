//! Counts anomalies on demand: pods that are not endpoints, and Services whose slices and Endpoints disagree.

use super::{Index, Namespace};
use crate::cache::{Service, SliceManager};
use crate::keys;
use crate::verdict::{self, LeftOut};

/// The numbers of anomalies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Oddities {
    /// The number of selected pods that are not endpoints, for each reason in [`LeftOut::OF_SLICES`]. A pod counts once for each Service
    /// that leaves it out.
    pub left_out: [usize; LeftOut::OF_SLICES.len()],
    /// Services whose `Endpoints` and slices do not have the same number of ready addresses.
    pub disagreements: usize,
}

impl Index {
    /// Adds the anomalies of a namespace to `all`.
    pub fn count_oddities(&self, namespace: &str, all: &mut Oddities) {
        let Some(space) = self.namespace(namespace) else { return };
        for service in space.services.values().filter(|service| service.selects_pods()) {
            for pod in space.pods.pods_of(&service.name) {
                let node_exists = pod.node.as_ref().is_some_and(|node| self.nodes.contains_key(node));
                let why = verdict::left_out(service, pod, node_exists);
                if let Some(at) = LeftOut::OF_SLICES.iter().position(|reason| Some(*reason) == why) {
                    all.left_out[at] += 1;
                }
            }
            all.disagreements += usize::from(disagree(space, service));
        }
    }
}

/// Whether a Service's `Endpoints` object and its slices have different numbers of ready addresses.
///
/// The `Endpoints` object has only the primary IP family and omits pods that have none of the target ports, so only the matching slices
/// count. A truncated object is not compared.
fn disagree(space: &Namespace, service: &Service) -> bool {
    let Some(object) = space.endpoints.get(&service.name) else { return false };
    let is_comparable = object.is_made_here() && object.digest.is_some();
    if !is_comparable || object.annotations.get(keys::OVER_CAPACITY).is_some() {
        return false;
    }
    let Some(family) = service.families.first() else { return false };
    let slices = space.slices_of(SliceManager::Slices, &service.name).iter();
    let of_primary_family = slices.filter(|slice| slice.family == *family && !slice.deleting);
    let with_ports = of_primary_family.filter(|slice| !slice.ports.is_empty() || service.ports.is_empty());
    let ready: usize = with_ports.map(|slice| slice.endpoints.iter().filter(|e| e.is_ready()).count()).sum();
    ready != object.ready
}
