//! Plans the slices that are left over when a Service loses its selector or becomes an ExternalName.

use std::sync::Arc;

use foldhash::HashSet;

use super::SlicePlan;
use super::writes::with_trigger_time;
use crate::cache::{Endpoint, Port, Service, Slice};
use crate::requests::slices::SliceWrite;
use crate::text::Address;

/// Removes the endpoints that the `mirror` of the Service's Endpoints object does not have, and deletes the slices that become empty.
///
/// The Endpoints object then decides where traffic goes, and no endpoint moves to another slice. Slices that the Service does not own
/// were created by a user, and are not changed.
#[must_use]
pub fn without_selector(service: &Service, slices: &[Arc<Slice>], mirror: &[Arc<Slice>]) -> SlicePlan {
    if slices.is_empty() {
        return SlicePlan::default();
    }
    let mirrored: HashSet<_> = mirror
        .iter()
        .filter(|slice| !slice.deleting && !service.external_name)
        .flat_map(|slice| slice.endpoints.iter().flat_map(|endpoint| backends(slice, endpoint)))
        .collect();
    let mut plan = SlicePlan::default();
    for old in slices.iter().filter(|slice| slice.is_owned_by("Service", &service.uid) && !slice.deleting) {
        let is_mirrored =
            |endpoint: &&Endpoint| backends(old, endpoint).all(|backend| mirrored.contains(&backend));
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

/// The address and readiness of an endpoint with each of its ports. A last item has no port, because a slice may have none.
fn backends<'a>(
    slice: &'a Slice,
    endpoint: &'a Endpoint,
) -> impl Iterator<Item = (&'a [Address], bool, Option<&'a Port>)> {
    let ports = slice.ports.iter().map(Some).chain([None]);
    ports.map(|port| (&endpoint.addresses[..], endpoint.is_ready(), port))
}
