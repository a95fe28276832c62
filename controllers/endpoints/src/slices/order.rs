//! Orders the writes of a plan so that readers see new endpoints before they lose the old endpoints. This module does no I/O.

use std::collections::BTreeMap;

use foldhash::HashSet;
use service_client::text::{Address, Text};
use service_controllers_runtime::cache::{Endpoint, Slice};

use crate::requests::slices::SliceWrite;

/// The writes of one stage are sent concurrently, after the writes of the earlier stages have returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// Creates and most updates.
    First,
    /// Updates that leave a slice without a ready endpoint. If they came first, the whole Service could briefly have no ready endpoint.
    Draining,
    /// Updates that remove an endpoint which moves to another slice, because the endpoint's ports have changed.
    Moving,
    Deleting,
}

impl Stage {
    /// Whether a failed write of an earlier stage cancels this stage. Draining is not cancelled, because a rejected create must not keep an
    /// unready pod in service.
    pub(super) fn requires_success(self) -> bool {
        self >= Self::Moving
    }
}

pub(super) fn stages(writes: &[SliceWrite]) -> BTreeMap<Stage, Vec<&SliceWrite>> {
    let mut arriving = HashSet::default();
    if writes.len() > 1 {
        for write in writes {
            let (old, new) = write.before_and_after();
            arriving.extend(&members(new) - &members(old));
        }
    }
    let loses_moved_endpoints =
        |old, new| !arriving.is_empty() && !(&members(old) - &members(new)).is_disjoint(&arriving);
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

/// Identifies the endpoints of a slice. The pod is part of the identity, because an address that another pod reuses is not a moved
/// endpoint.
fn members(slice: Option<&Slice>) -> HashSet<(&[Address], Option<&Text>)> {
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
