//! Plans the slices that are left over when a Service loses its selector or becomes an ExternalName.
//!
//! The "mirror" is the set of slices that the mirroring controller generates from the Endpoints object of a Service without a selector.

use std::sync::Arc;

use foldhash::HashSet;

use super::SlicePlan;
use super::writes::with_trigger_time;
use crate::cache::{Endpoint, Service, Slice};
use crate::requests::slices::SliceWrite;

/// Removes the pods that are not in the `mirror` of the Service's Endpoints object, and deletes the slices that become empty.
///
/// The mirrored pods stay in their old slices, as they do with upstream's controller. If they were removed, readers would see them move
/// from one slice to another. If the Service does not own a slice, a user created that slice, and it is left unchanged.
#[must_use]
pub fn without_selector(service: &Service, slices: &[Arc<Slice>], mirror: &[Arc<Slice>]) -> SlicePlan {
    if slices.is_empty() {
        return SlicePlan::default();
    }
    let mirror = mirror.iter().filter(|slice| !slice.deleting && !service.external_name);
    let mirrored = mirror.flat_map(|slice| slice.endpoints.iter());
    let addresses: HashSet<_> = mirrored.clone().map(|endpoint| &endpoint.addresses).collect();
    // An Endpoints object has only one IP family, so a pod's endpoint in the other family is matched by the pod's name.
    let pods: HashSet<_> = mirrored.filter_map(Endpoint::pod).collect();
    let is_mirrored = |endpoint: &&Endpoint| {
        addresses.contains(&endpoint.addresses) || endpoint.pod().is_some_and(|pod| pods.contains(pod))
    };

    let mut plan = SlicePlan::default();
    for old in slices.iter().filter(|slice| slice.is_owned_by("Service", &service.uid) && !slice.deleting) {
        let kept: Vec<Endpoint> = old.endpoints.iter().filter(is_mirrored).cloned().collect();
        plan.removed += old.endpoints.len() - kept.len();
        if kept.is_empty() {
            plan.writes.push(SliceWrite::Delete(Arc::clone(old)));
        } else if kept.len() < old.endpoints.len() {
            let annotations = with_trigger_time(&old.annotations, None);
            let new = Slice { annotations, endpoints: Arc::new(kept), ..Slice::clone(old) };
            plan.writes.push(SliceWrite::Update { old: Arc::clone(old), new });
        }
    }
    plan
}

/// Deletes all slices that the Service owns, as [`without_selector`] does if there is no mirror.
#[must_use]
pub fn without_pods(service: &Service, slices: &[Arc<Slice>]) -> SlicePlan {
    without_selector(service, slices, &[])
}
