//! Plans the slices that are left over when a Service loses its selector.
//!
//! The "mirror" is the set of slices that the mirroring controller generates from the Endpoints object of a Service without a selector.

use std::sync::Arc;

use foldhash::HashSet;
use service_api::keys;
use service_client::text::{Text, Uid};

use super::SlicePlan;
use super::writes::with_trigger_time;
use crate::cache::Index;
use crate::objects::{AddressType, Endpoint, Protocol, Service, Slice, Target};
use crate::requests::slices::SliceWrite;

/// Removes the pods that the `mirror` of the Service's Endpoints object replaces, and deletes the slices that become empty. Every other
/// endpoint stays, as with upstream's controller, because it may be the only one that works.
///
/// The mirrored pods stay too. If they were removed, readers would see them move from one slice to another.
#[must_use]
pub fn without_selector(
    index: &Index,
    service: &Service,
    slices: &[Arc<Slice>],
    mirror: &[Arc<Slice>],
) -> SlicePlan {
    let mut plan = SlicePlan::default();
    if slices.is_empty() || keeps_all_pods(service) {
        return plan;
    }
    // A pod that the mirror lists with another address stays too, because an Endpoints object usually has only one IP family.
    let pods: HashSet<_> = endpoints_of(mirror).filter_map(Endpoint::pod).collect();
    let served = served_ports(mirror);
    for (old, mut unmirrored) in unmirrored_pods(service, slices, mirror) {
        unmirrored.retain(|endpoint| endpoint.pod().is_some_and(|pod| !pods.contains(pod)));
        unmirrored.retain(|endpoint| !is_hand_written(index, service, endpoint));
        if unmirrored.is_empty() || !can_replace(&served, old) {
            continue;
        }
        plan.removed += unmirrored.len();
        if unmirrored.len() == old.endpoints.len() {
            plan.writes.push(SliceWrite::Delete(Arc::clone(old)));
        } else {
            let kept = old.endpoints.iter().filter(|endpoint| !unmirrored.contains(endpoint));
            let annotations = with_trigger_time(&old.annotations, None);
            let new =
                Slice { annotations, endpoints: Arc::new(kept.cloned().collect()), ..Slice::clone(old) };
            plan.writes.push(SliceWrite::Update { old: Arc::clone(old), new });
        }
    }
    plan
}

/// Whether no other address can stand in for the Service's pods. The clients of a headless Service resolve individual pods, and with a
/// `Local` policy, each pod serves its own Node. An ExternalName does not use its mirror, and may be rolled back.
fn keeps_all_pods(service: &Service) -> bool {
    service.external_name || service.headless || service.has_local_policy
}

/// Whether a user must have written an endpoint that names a pod. A controller always writes the pod's UID and the pod's own address.
fn is_hand_written(index: &Index, service: &Service, endpoint: &Endpoint) -> bool {
    let uid = endpoint.target.as_ref().map_or_default(Target::uid);
    let pod = endpoint.pod().and_then(|name| index.namespace(&service.namespace)?.pods.get(name));
    let is_overwritten = pod.is_some_and(|(pod, _)| {
        pod.uid == uid && endpoint.addresses.iter().any(|address| !pod.ips.contains(address))
    });
    uid == Uid::Absent || is_overwritten
}

/// The endpoints that name a pod, and whose address the `mirror` does not list, by slice. Slices without any are omitted.
#[must_use]
pub fn unmirrored_pods<'a>(
    service: &Service,
    slices: &'a [Arc<Slice>],
    mirror: &[Arc<Slice>],
) -> Vec<(&'a Arc<Slice>, Vec<&'a Endpoint>)> {
    let addresses: HashSet<_> = endpoints_of(mirror).map(|endpoint| &endpoint.addresses).collect();
    let is_unmirrored =
        |endpoint: &&Endpoint| endpoint.pod().is_some() && !addresses.contains(&endpoint.addresses);
    owned(service, slices)
        .map(|slice| (slice, slice.endpoints.iter().filter(is_unmirrored).collect::<Vec<_>>()))
        .filter(|(_, endpoints)| !endpoints.is_empty())
        .collect()
}

fn endpoints_of(slices: &[Arc<Slice>]) -> impl Iterator<Item = &Endpoint> {
    slices.iter().filter(|slice| !slice.deleting).flat_map(|slice| slice.endpoints.iter())
}

/// If the Service does not own a slice, a user created that slice.
fn owned<'a>(service: &Service, slices: &'a [Arc<Slice>]) -> impl Iterator<Item = &'a Arc<Slice>> {
    slices.iter().filter(|slice| slice.is_owned_by("Service", &service.uid) && !slice.deleting)
}

/// What a proxy matches a port of a slice by: the IP family, the labels by which it selects slices, and the port's name and protocol.
type PortIdentity<'a> = (AddressType, [Option<&'a Text>; 2], &'a Text, Protocol);

fn port_identities(slice: &Slice) -> impl Iterator<Item = PortIdentity<'_>> {
    let labels = [keys::HEADLESS, keys::PROXY_NAME].map(|key| slice.labels.get(key));
    slice.ports.iter().map(move |port| (slice.family, labels, &port.name, port.protocol))
}

/// The ports for which the mirror has a ready address. A truncated Endpoints object omits pods that no one has removed, so its mirror
/// replaces nothing.
fn served_ports(mirror: &[Arc<Slice>]) -> HashSet<PortIdentity<'_>> {
    let usable = mirror.iter().filter(|slice| {
        !slice.deleting
            && slice.annotations.get(keys::OVER_CAPACITY).is_none()
            && slice.endpoints.iter().any(Endpoint::is_ready)
    });
    usable.flat_map(|slice| port_identities(slice)).collect()
}

/// Whether the mirror serves each port of `old`. Endpoints objects omit the pods of a slice without ports, so nothing replaces those.
fn can_replace(served: &HashSet<PortIdentity<'_>>, old: &Slice) -> bool {
    !old.ports.is_empty() && port_identities(old).all(|port| served.contains(&port))
}
