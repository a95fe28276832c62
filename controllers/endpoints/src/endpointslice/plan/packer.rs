//! Assigns endpoints to slices (KEP-752).
//!
//! The API server sends every changed slice to every node, so the goal is to write few slices, not to keep them full:
//!
//! 1. Update or remove the endpoints of the existing slices. A slice that becomes empty is deleted.
//! 2. Add new endpoints to the slices that step 1 found outdated, because those are written anyway.
//! 3. Fill new slices with the remaining endpoints. The last, partial batch goes into an existing slice if one has room for all of it.
//!
//! These are upstream's steps. Keep them so, because some readers depend on which slice an endpoint joins (decision 0045).
//!
//! Slices are never merged, and a pod moves only if its slice cannot have its ports or is not owned by the Service. Some readers forget
//! a pod name (Linkerd) or an address (Cilium) when it leaves one slice, even if another slice has it.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use service_api::keys;
use service_client::text::Text;

use super::SlicePlan;
use super::desired::DesiredEndpoints;
use super::draft::{Action, Draft};
use super::writes::slice_labels;
use crate::endpointslice::inputs::{Inputs, Scope};
use crate::objects::{AddressType, Endpoint, Hinting, Hints, Ports, Service, Slice};

/// Returns a draft of every existing and new slice of an IP family, and counts the changed endpoints in `plan`.
pub(super) fn pack(
    inputs: &Inputs<'_>,
    scope: &Scope<'_>,
    family: AddressType,
    mut desired: DesiredEndpoints,
    plan: &mut SlicePlan,
) -> Vec<Draft> {
    let mut drafts = update_existing_slices(inputs, scope, family, &mut desired, plan);
    let mut drafts_by_group: Vec<Vec<&mut Draft>> = desired.groups.iter().map(|_| Vec::new()).collect();
    for draft in &mut drafts {
        if let Some(group) = desired.group_with(&draft.ports) {
            drafts_by_group[group].push(draft);
        }
    }
    let mut created = Vec::new();
    for (group, mut existing) in desired.groups.into_iter().zip(drafts_by_group) {
        let ports = group.ports.clone();
        let mut remaining: VecDeque<Endpoint> = group.into_remaining().collect();
        plan.added += remaining.len();
        keep_reused_addresses(&mut existing, &mut remaining);
        existing.retain(|draft| !draft.is_deleted());
        fill_outdated_slices(&mut existing, &mut remaining, inputs.max_per_slice);
        created.extend(fill_other_slices(&mut existing, &ports, remaining, inputs.max_per_slice));
    }
    drafts.extend(created);
    drafts
}

/// Step 1. Afterwards, `desired` has only the endpoints that are in no slice.
fn update_existing_slices(
    inputs: &Inputs<'_>,
    scope: &Scope<'_>,
    family: AddressType,
    desired: &mut DesiredEndpoints,
    plan: &mut SlicePlan,
) -> Vec<Draft> {
    let service = inputs.service;
    let changed_pods: Option<HashSet<&Text>> = match scope {
        Scope::All(_) => None,
        Scope::Pods { changed, .. } => Some(changed.iter().map(|(name, _)| name).collect()),
    };
    let is_in_scope = |endpoint: &Endpoint| {
        changed_pods.as_ref().is_none_or(|pods| endpoint.pod().is_some_and(|pod| pods.contains(pod)))
    };
    let mut drafts = Vec::new();
    for (index, slice) in inputs.slices.iter().enumerate().filter(|(_, slice)| slice.family == family) {
        let mut draft = Draft::unchanged(slice);
        if !slice.is_owned_by("Service", &service.uid) {
            // It usually belongs to a deleted Service of the same name, so the garbage collector may delete it at any time.
            draft.action = Action::Delete;
        } else if let Scope::Pods { touched, .. } = scope {
            if touched.contains(&index) {
                update_endpoints(&mut draft, service, desired, is_in_scope, plan);
            }
        } else if let Some(ports) = desired.ports_for(&slice.ports, &slice.endpoints) {
            update_ports_and_labels(&mut draft, slice, ports, service);
            update_endpoints(&mut draft, service, desired, is_in_scope, plan);
        } else {
            draft.action = Action::Delete;
        }
        drafts.push(draft);
    }
    drafts
}

fn update_ports_and_labels(draft: &mut Draft, slice: &Slice, ports: &Ports, service: &Service) {
    if slice.ports != *ports {
        draft.ports = ports.clone();
        draft.mark_outdated();
    }
    if !slice.labels.equal_without(&service.labels, keys::is_reserved)
        || has_wrong_headless_label(slice, service)
    {
        draft.mark_outdated();
    }
}

/// Proxies ignore a slice that has this label, so setting it by mistake cuts off the Service. Upstream does not compare the label.
fn has_wrong_headless_label(slice: &Slice, service: &Service) -> bool {
    slice.labels.get(keys::HEADLESS).is_some() != service.headless
}

/// Replaces each endpoint in scope with the desired endpoint of the same pod, or removes it if there is none.
/// If only hints differ in the whole slice, only those are replaced.
fn update_endpoints(
    draft: &mut Draft,
    service: &Service,
    desired: &mut DesiredEndpoints,
    is_in_scope: impl Fn(&Endpoint) -> bool,
    plan: &mut SlicePlan,
) {
    let has_new_ports = draft.existing.as_ref().is_some_and(|slice| slice.ports != draft.ports);
    let group = desired.group_with(&draft.ports);
    let stored = Arc::clone(&draft.endpoints);
    let mut has_changed = false;
    // The desired endpoint for each index in scope.
    let mut replacements: Vec<(usize, Option<Endpoint>)> = Vec::new();
    for (index, old) in stored.iter().enumerate().filter(|(_, old)| is_in_scope(old)) {
        let new = group.and_then(|group| desired.take(group, old.pod()?));
        match &new {
            Some(new) if new.equals_ignoring_hints(old) && !has_new_ports => {
                if needs_other_hints(service, old, new) {
                    Arc::make_mut(&mut draft.endpoints)[index].hints.clone_from(&new.hints);
                    draft.action = Action::Write;
                }
            }
            _ => {
                count_change(plan, old, new.as_ref());
                has_changed = true;
            }
        }
        replacements.push((index, new));
    }
    if has_changed {
        draft.replace_endpoints(replacements);
    }
}

/// Whether a difference in hints alone is a reason to write the slice.
fn needs_other_hints(service: &Service, old: &Endpoint, new: &Endpoint) -> bool {
    match service.hinting() {
        // These hints are assigned after packing.
        Hinting::TopologyMode => false,
        // Proxies read only the hints of ready endpoints, and treat empty hints as none.
        Hinting::Field(_) => {
            let old_hints = old.hints.as_deref().filter(|hints| **hints != Hints::default());
            new.is_ready() && old_hints != new.hints.as_deref()
        }
        Hinting::Off => old.hints.is_some(),
    }
}

fn count_change(plan: &mut SlicePlan, old: &Endpoint, new: Option<&Endpoint>) {
    match new {
        Some(new) if new.is_same(old) => {
            plan.changed += 1;
            plan.readied += usize::from(new.is_ready() && !old.is_ready());
            plan.unready += usize::from(!new.is_ready() && old.is_ready());
        }
        // In upstream's metrics, a pod with another address or hostname is another endpoint.
        Some(_) => {
            plan.removed += 1;
            plan.added += 1;
        }
        None => plan.removed += 1,
    }
}

/// Step 2 begins with the new pods that have the address of a removed one. Each takes the place of its predecessor.
fn keep_reused_addresses(drafts: &mut [&mut Draft], remaining: &mut VecDeque<Endpoint>) {
    if remaining.is_empty() {
        return;
    }
    let mut draft_by_address = HashMap::default();
    for (index, draft) in drafts.iter().enumerate().filter(|(_, draft)| draft.is_outdated) {
        let stored = draft.existing.iter().flat_map(|slice| slice.endpoints.iter());
        draft_by_address.extend(stored.map(|endpoint| (endpoint.addresses.clone(), index)));
    }
    for endpoint in std::mem::take(remaining) {
        match draft_by_address.get(&endpoint.addresses).map(|index| &mut *drafts[*index]) {
            Some(draft) if draft.has_shrunk() => {
                Arc::make_mut(&mut draft.endpoints).push(endpoint);
                draft.action = Action::Write;
            }
            _ => remaining.push_back(endpoint),
        }
    }
}

/// The rest of step 2. The fullest slice is filled first, so that the emptier ones can drain.
fn fill_outdated_slices(drafts: &mut [&mut Draft], remaining: &mut VecDeque<Endpoint>, max: usize) {
    let mut outdated: Vec<_> = drafts.iter_mut().filter(|draft| draft.is_outdated).collect();
    outdated.sort_by_key(|draft| Reverse(draft.endpoints.len()));
    for draft in outdated {
        fill(draft, remaining, max);
    }
}

/// Step 3. One create is cheaper than several updates, so the endpoints are never spread over the gaps of several slices. Returns the new
/// slices.
fn fill_other_slices(
    drafts: &mut [&mut Draft],
    ports: &Ports,
    mut remaining: VecDeque<Endpoint>,
    max: usize,
) -> Vec<Draft> {
    let mut created = Vec::new();
    while !remaining.is_empty() {
        let candidates = if remaining.len() < max { &mut *drafts } else { &mut [] };
        let fullest_with_room = candidates
            .iter_mut()
            .filter(|draft| draft.endpoints.len() + remaining.len() <= max)
            .min_by_key(|draft| max - draft.endpoints.len());
        if let Some(draft) = fullest_with_room {
            fill(draft, &mut remaining, max);
        } else {
            let mut draft = Draft::new_slice(ports.clone());
            fill(&mut draft, &mut remaining, max);
            created.push(draft);
        }
    }
    created
}

fn fill(draft: &mut Draft, remaining: &mut VecDeque<Endpoint>, max: usize) {
    let count = max.saturating_sub(draft.endpoints.len()).min(remaining.len());
    if count > 0 {
        Arc::make_mut(&mut draft.endpoints).extend(remaining.drain(..count));
        draft.action = Action::Write;
    }
}

/// If an IP family would have no slice, it gets one without endpoints and ports. Readers can then distinguish a Service without
/// endpoints from one that has not been reconciled yet.
pub(super) fn ensure_placeholder(service: &Service, drafts: &mut Vec<Draft>) {
    if !drafts.iter().all(Draft::is_deleted) {
        return;
    }
    // Upstream's comparison also ignores the owner, and labels with an empty value.
    let is_placeholder = |slice: &Slice| {
        slice.endpoints.is_empty()
            && slice.ports.is_empty()
            && slice.labels.with_values().eq(slice_labels(service).with_values())
            && !has_wrong_headless_label(slice, service)
    };
    match &mut drafts[..] {
        [draft] if draft.existing.as_deref().is_some_and(is_placeholder) => draft.action = Action::Keep,
        _ => drafts.push(Draft::new_slice(Ports::default())),
    }
}
