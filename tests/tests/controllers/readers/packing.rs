//! The rules by which upstream assigns endpoints to slices if pods change one at a time, and all have the same ports.
//!
//! Upstream chooses at random between equally full slices, so a controller is compared with its own previous slices.

use std::collections::BTreeMap;

use super::MAX_PER_SLICE;
use super::rules::Endpoint;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Violation {
    /// A pod that is still an endpoint has left its slice.
    Moved,
    /// A slice was deleted before it had lost its last endpoint.
    DeletedEarly,
    /// A slice was created while another one had room.
    CreatedDespiteRoom,
    /// A pod has joined a slice while a fuller one had room.
    SkippedFullerSlice,
}

/// Checks one write, which gives the slice `name` the endpoints `new`, or deletes it. `expected` has the endpoints of all current pods.
pub(super) fn check(
    slices: &BTreeMap<String, Vec<Endpoint>>,
    name: &str,
    new: Option<&[Endpoint]>,
    expected: &[Endpoint],
) -> Option<Violation> {
    let has_pod = |endpoints: &[Endpoint], of: &Endpoint| endpoints.iter().any(|other| other.pod == of.pod);
    let old = slices.get(name).map_or(&[][..], Vec::as_slice);
    let mut remaining = old.iter().filter(|endpoint| has_pod(expected, endpoint));
    let Some(new) = new else { return remaining.next().map(|_| Violation::DeletedEarly) };
    if remaining.any(|endpoint| !has_pod(new, endpoint)) {
        return Some(Violation::Moved);
    }
    let is_joined = new.iter().any(|endpoint| !has_pod(old, endpoint));
    let fullest_with_room = slices.values().map(Vec::len).filter(|size| *size < MAX_PER_SLICE).max()?;
    if slices.contains_key(name) {
        (is_joined && old.len() < fullest_with_room).then_some(Violation::SkippedFullerSlice)
    } else {
        Some(Violation::CreatedDespiteRoom)
    }
}
