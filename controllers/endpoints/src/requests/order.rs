//! Orders the writes of a plan so that readers see new endpoints before they lose the old endpoints. This module does no I/O.

use std::collections::BTreeMap;

use foldhash::HashSet;
use service_client::text::{Address, Text};

use crate::objects::{Endpoint, Slice};
use crate::requests::slices::SliceWrite;

/// The writes of one stage are sent concurrently, after the writes of the earlier stages have returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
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
    pub(crate) fn requires_success(self) -> bool {
        self >= Self::Moving
    }
}

pub(crate) fn stages(writes: &[SliceWrite]) -> BTreeMap<Stage, Vec<&SliceWrite>> {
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
