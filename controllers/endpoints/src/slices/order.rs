//! Orders the writes of a plan so that an endpoint is stored in its new slice before it leaves its old one. Pure.

use foldhash::HashSet;
use service_client::text::Address;
use service_controllers_runtime::cache::Slice;

use crate::requests::slices::SliceWrite;

/// Splits writes into stages. A stage may be sent only after every write of the earlier stages has succeeded.
///
/// Creates and most updates come first, so a rejected create does not keep an unready pod in service. Updates that give
/// endpoints to another slice follow, and deletes come last.
pub(super) fn stages(writes: Vec<SliceWrite>) -> [Vec<SliceWrite>; 3] {
    let mut arriving = HashSet::default();
    if writes.len() > 1 {
        for write in &writes {
            match write {
                SliceWrite::Create(new) => arriving.extend(addresses(new)),
                SliceWrite::Update { old, new } => arriving.extend(&addresses(new) - &addresses(old)),
                SliceWrite::Delete(_) => {}
            }
        }
    }
    let mut stages: [Vec<SliceWrite>; 3] = Default::default();
    for write in writes {
        let stage = match &write {
            SliceWrite::Create(_) => 0,
            SliceWrite::Update { old, new } => usize::from(
                !arriving.is_empty() && !(&addresses(old) - &addresses(new)).is_disjoint(&arriving),
            ),
            SliceWrite::Delete(_) => 2,
        };
        stages[stage].push(write);
    }
    stages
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

fn addresses(slice: &Slice) -> HashSet<Address> {
    slice.endpoints.iter().flat_map(|endpoint| endpoint.addresses.iter().cloned()).collect()
}
