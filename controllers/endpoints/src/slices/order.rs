//! Orders the writes of a plan so that readers see new endpoints before they lose the old endpoints. This module does no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashSet;
use service_client::text::{Address, Text};
use service_controllers_runtime::cache::{Endpoint, Seconds, Slice, rfc3339};
use service_controllers_runtime::controller::Key;
use service_controllers_runtime::index::Index;

use crate::keys::TRIGGER_TIME;
use crate::requests::slices::SliceWrite;

/// The writes of one stage are sent concurrently, after the writes of the earlier stages have returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// Creates and most updates.
    First,
    /// Updates that leave a slice without a ready endpoint. If they came first, the whole Service could briefly have no ready endpoint.
    Draining,
    /// Updates that remove a moving endpoint from its old slice. An endpoint moves to another slice when its ports change.
    Moving,
    Deleting,
}

impl Stage {
    /// Whether a failed write of an earlier stage cancels this stage. `Draining` is not cancelled: an unready pod must stop getting
    /// traffic even if a create was rejected.
    pub(super) fn requires_success(self) -> bool {
        self >= Self::Moving
    }
}

pub(super) fn stages(writes: &[SliceWrite]) -> BTreeMap<Stage, Vec<&SliceWrite>> {
    let mut added = HashSet::default();
    if writes.len() > 1 {
        for write in writes {
            let (old, new) = write.before_and_after();
            added.extend(&endpoint_ids(new) - &endpoint_ids(old));
        }
    }
    let loses_moved_endpoints =
        |old, new| !added.is_empty() && !(&endpoint_ids(old) - &endpoint_ids(new)).is_disjoint(&added);
    let mut stages: BTreeMap<Stage, Vec<&SliceWrite>> = BTreeMap::new();
    for write in writes {
        let stage = match write.before_and_after() {
            (_, None) => Stage::Deleting,
            (old, new) if loses_moved_endpoints(old, new) => Stage::Moving,
            (Some(_), Some(new)) if !new.endpoints.iter().any(Endpoint::is_ready) => Stage::Draining,
            _ => Stage::First,
        };
        stages.entry(stage).or_default().push(write);
    }
    stages
}

/// The update that empties a slice before `write` deletes it, if the slice has a ready endpoint on a deleted Node. `slices` has all current
/// slices of the Service.
///
/// Upstream leaves such an endpoint until its pod changes, and may then remove it with an update. Some readers ignore a deletion, or even
/// take its endpoints for current ones. Any other slice is deleted without an update, as upstream does.
pub(super) fn update_before_delete(
    index: &Index,
    key: &Key,
    slices: &[Arc<Slice>],
    write: &SliceWrite,
) -> Option<SliceWrite> {
    let SliceWrite::Delete(old) = write else { return None };
    let has_lost_node =
        |endpoint: &Endpoint| endpoint.node.as_ref().is_some_and(|node| !index.nodes.contains_key(node));
    let is_needed = old.is_owned_by("Service", &index.service(&key.namespace, &key.name)?.uid)
        && old.endpoints.iter().any(|endpoint| endpoint.is_ready() && has_lost_node(endpoint))
        && !has_duplicates_in(old, slices);
    is_needed.then(|| {
        // With the time of an earlier change, kube-proxy would report a long programming latency.
        let annotations = old.annotations.without(|key| key == TRIGGER_TIME);
        let new = Slice { annotations, endpoints: Arc::default(), ..Slice::clone(old) };
        SliceWrite::Update { old: Arc::clone(old), new }
    })
}

/// The update that follows [`update_before_delete`], because some readers take the last slice written for the whole Service. It changes
/// only the trigger time of the slice with the most ready endpoints.
pub(super) fn update_after_emptying(slices: &[Arc<Slice>], now: Seconds) -> Option<SliceWrite> {
    let ready = |slice: &&Arc<Slice>| slice.endpoints.iter().filter(|endpoint| endpoint.is_ready()).count();
    let old = slices.iter().max_by_key(ready).filter(|slice| ready(slice) > 0)?;
    // The API server sends no event for an update that changes nothing.
    let annotations = match old.annotations.get(TRIGGER_TIME) {
        Some(_) => old.annotations.without(|key| key == TRIGGER_TIME),
        None => old.annotations.with(TRIGGER_TIME, &rfc3339(now)),
    };
    Some(SliceWrite::Update { old: Arc::clone(old), new: Slice { annotations, ..Slice::clone(old) } })
}

/// Whether another slice lists one of the pods or addresses of `slice`. An update could make a reader forget that other endpoint too.
fn has_duplicates_in(slice: &Slice, slices: &[Arc<Slice>]) -> bool {
    let pods: HashSet<_> = slice.endpoints.iter().filter_map(Endpoint::pod).collect();
    let addresses: HashSet<_> = slice.endpoints.iter().map(|endpoint| &endpoint.addresses).collect();
    let others = slices.iter().filter(|other| other.name != slice.name && other.family == slice.family);
    others.flat_map(|other| other.endpoints.iter()).any(|endpoint| {
        addresses.contains(&endpoint.addresses) || endpoint.pod().is_some_and(|pod| pods.contains(pod))
    })
}

/// Identifies the endpoints of a slice. The pod is part of the identity, so that an endpoint does not count as moved when
/// another pod reuses its address.
fn endpoint_ids(slice: Option<&Slice>) -> HashSet<(&[Address], Option<&Text>)> {
    let endpoints = slice.into_iter().flat_map(|slice| slice.endpoints.iter());
    endpoints.map(|endpoint| (&endpoint.addresses[..], endpoint.pod())).collect()
}

/// Whether the writes change where traffic goes, rather than only metadata or the distribution of endpoints over slices.
pub(crate) fn changes_traffic(writes: &[SliceWrite]) -> bool {
    let mut before = HashSet::default();
    let mut after = HashSet::default();
    for write in writes {
        let (old, new) = write.before_and_after();
        for (targets, slice) in [(&mut before, old), (&mut after, new)] {
            let Some(slice) = slice else { continue };
            let endpoints = slice.endpoints.iter();
            targets
                .extend(endpoints.map(|endpoint| (&endpoint.addresses, endpoint.is_ready(), &slice.ports)));
        }
    }
    before != after
}
