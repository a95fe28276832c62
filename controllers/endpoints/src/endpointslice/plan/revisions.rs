//! Gives each revision of a Deployment its own slices, once a Service needs several.
//!
//! In a rollout, the old slices then drain while the new ones fill, so the average write carries about half a slice. If new pods refilled
//! the old slices, nearly every write would carry a full one. The pods of one revision have the same name up to the last dash.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use foldhash::HashMap;

use super::draft::{Action, Draft};
use crate::cache::{Endpoint, Ports};
use crate::verdict::EndpointRules;

/// Revisions get their own slices only up to this multiple of the necessary number. That bounds a Service of many small Deployments.
const MAX_SLICES_PER_NECESSARY_SLICE: usize = 3;

/// The slices to which a batch of new endpoints may be added.
pub(super) struct Destination<'a> {
    pub ports: &'a Ports,
    /// The name prefix of the batch's pods, if they may join only slices of their own revision.
    revision: Option<String>,
}

impl Destination<'_> {
    pub(super) fn includes(&self, draft: &Draft) -> bool {
        let is_same_revision = match (&self.revision, draft.endpoints.first()) {
            (Some(revision), Some(first)) => name_prefix(first) == Some(revision),
            _ => true,
        };
        !draft.is_deleted() && draft.ports == *self.ports && is_same_revision
    }
}

/// Splits the new endpoints of one port group into batches, and calls `place` to add each batch to the drafts.
pub(super) fn place_by_revision(
    drafts: &mut Vec<Draft>,
    ports: &Ports,
    endpoints: VecDeque<Endpoint>,
    rules: &EndpointRules<'_>,
    max: usize,
    place: impl Fn(&mut Vec<Draft>, &Destination<'_>, VecDeque<Endpoint>),
) {
    let anywhere = Destination { ports, revision: None };
    let placed: usize =
        drafts.iter().filter(|draft| anywhere.includes(draft)).map(|draft| draft.endpoints.len()).sum();
    let necessary_slices = (placed + endpoints.len()).div_ceil(max);
    // Some readers take each slice for the whole Service, so a Service that fits one slice is never split.
    if necessary_slices <= 1 || endpoints.is_empty() {
        return place(drafts, &anywhere, endpoints);
    }

    let mut batches: BTreeMap<Option<String>, VecDeque<Endpoint>> = BTreeMap::new();
    let listed_in = drafts_with_same_address(drafts, &anywhere, &endpoints);
    for (endpoint, listed_in) in endpoints.into_iter().zip(listed_in) {
        let has_revision = endpoint.pod().is_some_and(|pod| rules.has_revision(pod));
        // Cilium forgets an address when it leaves any slice, so a reused address joins the slice that still lists the old pod.
        if has_revision
            && let Some(draft) = listed_in.map(|index| &mut drafts[index])
            && draft.endpoints.len() < max
        {
            Arc::make_mut(&mut draft.endpoints).push(endpoint);
            draft.action = Action::Write;
            continue;
        }
        let revision = name_prefix(&endpoint).filter(|_| has_revision).map(str::to_owned);
        batches.entry(revision).or_default().push_back(endpoint);
    }
    // The largest batches come first, because the small ones fit into gaps once the limit is reached.
    let mut batches = Vec::from_iter(batches);
    batches.sort_by_key(|(_, batch)| Reverse(batch.len()));
    for (revision, batch) in batches {
        let slices = drafts.iter().filter(|draft| anywhere.includes(draft)).count();
        let revision = revision.filter(|_| slices < MAX_SLICES_PER_NECESSARY_SLICE * necessary_slices);
        place(drafts, &Destination { ports, revision }, batch);
    }
}

/// For each new endpoint, the index of a draft that already lists its address.
fn drafts_with_same_address(
    drafts: &[Draft],
    destination: &Destination<'_>,
    new: &VecDeque<Endpoint>,
) -> Vec<Option<usize>> {
    let positions: HashMap<_, usize> = new.iter().map(|endpoint| &endpoint.addresses).zip(0..).collect();
    let mut found = vec![None; new.len()];
    for (index, draft) in drafts.iter().enumerate().filter(|(_, draft)| destination.includes(draft)) {
        for position in draft.endpoints.iter().filter_map(|listed| positions.get(&listed.addresses)) {
            found[*position] = Some(index);
        }
    }
    found
}

fn name_prefix(endpoint: &Endpoint) -> Option<&str> {
    Some(endpoint.pod()?.rsplit_once('-')?.0)
}
