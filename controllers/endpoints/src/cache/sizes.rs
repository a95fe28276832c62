//! Computes the sizes of the caches on demand.

use std::collections::BTreeMap;

use foldhash::HashMap;

use super::Index;
use super::slice_set::SliceSet;
use crate::objects::{AddressType, Hinting, Ports, Service, Traffic};

impl Index {
    /// Counts the cached objects, and computes the minimum number of slices that could hold the endpoints. A slice holds at most
    /// `max_per_slice` endpoints, or `max_mirrored` if it is mirrored.
    #[must_use]
    pub fn sizes(&self, max_per_slice: usize, max_mirrored: usize) -> Sizes {
        let mut sizes =
            Sizes { nodes: self.nodes.len(), strings: self.shared.texts.string_count(), ..Sizes::default() };
        for ns_cache in self.namespaces.values() {
            sizes.pods += ns_cache.pods.names().count();
            sizes.services += ns_cache.services.len();
            for service in ns_cache.services.values() {
                count_by_traffic(service, &mut sizes.by_traffic);
            }
            for set in ns_cache.slices.values() {
                sizes.slices.add(set, max_per_slice);
            }
            for set in ns_cache.mirrors.values() {
                sizes.mirrors.add(set, max_mirrored);
            }
        }
        sizes
    }
}

fn count_by_traffic(service: &Service, by_traffic: &mut [usize; Traffic::ALL.len()]) {
    let Hinting::Field(requested) = service.hinting() else { return };
    for (_, count) in
        Traffic::ALL.iter().zip(by_traffic).filter(|(t, _)| service.selects_pods() && **t == requested)
    {
        *count += 1;
    }
}

/// The minimum number of slices for the endpoints of a set. Each IP family needs at least one, even if it has no endpoints.
fn desired_slices(set: &SliceSet, max: usize) -> usize {
    let mut groups: HashMap<(AddressType, &Ports), usize> = HashMap::default();
    for slice in set.slices() {
        *groups.entry((slice.family, &slice.ports)).or_default() += slice.endpoints.len();
    }
    let mut by_family: BTreeMap<AddressType, usize> = BTreeMap::new();
    for ((family, _), endpoints) in groups {
        *by_family.entry(family).or_default() += endpoints.div_ceil(max.max(1));
    }
    by_family.values().map(|slices| (*slices).max(1)).sum()
}

/// Sizes of the caches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Nodes.
    pub nodes: usize,
    /// Pods.
    pub pods: usize,
    /// Services.
    pub services: usize,
    /// For each value in [`Traffic::ALL`], the number of Services whose hints come from that value of `trafficDistribution`.
    pub by_traffic: [usize; Traffic::ALL.len()],
    /// The slices that are generated from pods.
    pub slices: Slices,
    /// Slices that mirror Endpoints.
    pub mirrors: Slices,
    /// Distinct strings.
    pub strings: usize,
}

/// The totals of one controller's slices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Slices {
    /// The number of existing slices.
    pub slices: usize,
    /// The minimum number of slices that could hold the endpoints.
    pub desired: usize,
    /// The number of endpoints in the slices.
    pub endpoints: usize,
}

impl Slices {
    fn add(&mut self, set: &SliceSet, max: usize) {
        self.slices += set.slices().len();
        self.endpoints += set.slices().iter().map(|s| s.endpoints.len()).sum::<usize>();
        self.desired += desired_slices(set, max);
    }
}
