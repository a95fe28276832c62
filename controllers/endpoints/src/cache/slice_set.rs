//! The slices that one controller manages for one Service, with an index from each pod to the slice that has its endpoint.
//!
//! Each watch event updates the index. The index is rebuilt from scratch only if a pod is in several slices of the same IP family.

use std::collections::BTreeSet;
use std::sync::Arc;

use foldhash::HashMap;
use service_client::text::Text;

use crate::objects::{AddressType, Slice};

/// The slices that one controller manages for one Service, indexed by pod.
#[derive(Debug, Default)]
pub struct SliceSet {
    pub(crate) slices: Vec<Arc<Slice>>,
    /// For IPv4 and for IPv6, maps the name of a pod to the position of its slice in `slices`.
    by_pod: [HashMap<Text, u32>; 2],
    has_duplicates: bool,
    /// Whether the pods are indexed. The mirroring controller does not need the index.
    indexed: bool,
}

fn family_index(family: AddressType) -> usize {
    usize::from(family == AddressType::IPv6)
}

impl SliceSet {
    /// Returns an empty set that indexes its slices by pod.
    #[must_use]
    pub(crate) fn indexed() -> Self {
        Self { indexed: true, ..Self::default() }
    }

    /// The slices, in no particular order.
    #[must_use]
    pub fn slices(&self) -> &[Arc<Slice>] {
        &self.slices
    }

    /// Adds a slice. If a slice of the same name exists, replaces it and returns the old slice.
    pub fn put(&mut self, slice: Arc<Slice>) -> Option<Arc<Slice>> {
        let position = self.slices.iter().position(|s| s.name == slice.name);
        if let Some(position) = position {
            self.unindex_pods(position);
            let old = std::mem::replace(&mut self.slices[position], slice);
            self.index_pods(position);
            return Some(old);
        }
        self.slices.push(slice);
        self.index_pods(self.slices.len() - 1);
        None
    }

    /// Removes a slice.
    pub fn remove(&mut self, name: &str) -> Option<Arc<Slice>> {
        let position = self.slices.iter().position(|s| &*s.name == name)?;
        let last = self.slices.len() - 1;
        self.unindex_pods(position);
        if position != last {
            self.unindex_pods(last);
        }
        let old = self.slices.swap_remove(position);
        if position != last {
            self.index_pods(position);
        }
        Some(old)
    }

    fn unindex_pods(&mut self, position: usize) {
        if !self.indexed {
            return;
        }
        let slice = &self.slices[position];
        let index = &mut self.by_pod[family_index(slice.family)];
        for pod in slice.endpoints.iter().filter_map(|e| e.pod()) {
            if index.get(pod).is_some_and(|p| *p as usize == position) {
                index.remove(pod);
            }
        }
    }

    #[allow(clippy::cast_possible_truncation)] // a Service does not have 2^32 slices
    fn index_pods(&mut self, position: usize) {
        if !self.indexed {
            return;
        }
        let slice = &self.slices[position];
        let index = &mut self.by_pod[family_index(slice.family)];
        if index.is_empty() {
            index.reserve(slice.endpoints.len());
        }
        for pod in slice.endpoints.iter().filter_map(|e| e.pod()) {
            let before = index.insert(Arc::clone(pod), position as u32);
            self.has_duplicates |= before.is_some_and(|b| b as usize != position);
        }
    }

    /// Returns the positions of the slices that have endpoints of these pods. Returns `None` if any pod is in several slices, in which case
    /// the caller has to check all slices.
    #[must_use]
    pub fn holding<'a>(&self, pods: impl Iterator<Item = &'a Text>) -> Option<BTreeSet<usize>> {
        let positions = pods.flat_map(|pod| self.by_pod.iter().filter_map(move |index| index.get(pod)));
        (!self.has_duplicates).then(|| positions.map(|position| *position as usize).collect())
    }

    /// Whether an endpoint of the pod is in some slice.
    #[must_use]
    pub fn holds(&self, pod: &str) -> bool {
        self.by_pod.iter().any(|index| index.contains_key(pod))
    }

    /// If a pod was in several slices, rebuilds the index to check whether that is still the case.
    pub fn settle(&mut self) {
        if self.has_duplicates {
            self.has_duplicates = false;
            for index in &mut self.by_pod {
                index.clear();
            }
            for position in 0..self.slices.len() {
                self.index_pods(position);
            }
        }
    }
}
