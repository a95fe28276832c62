//! The current slices of a Service, paired with the slices that the controllers would write.
//!
//! The EndpointSlice controller's planning code computes the writes. This module looks up a pod's endpoint before and after those writes,
//! and describes what each write changes.

use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use service_client::text::{Address, Uid};
use service_endpoints::endpointslice::inputs::{Inputs, Scope};
use service_endpoints::endpointslice::plan::{self, SlicePlan};
use service_endpoints::objects::{AddressType, Endpoint, Pod, Port, Service, Slice, SliceManager};
use service_endpoints::requests::slices::SliceWrite;

use super::Snapshot;
use super::report::{EndpointConditions, EndpointHints, FamilyVerdict, SliceState};
use crate::verdict::EndpointRules;
use crate::words::counted;

/// A slice before and after the writes of a plan. At least one of the two is set.
#[derive(Clone, Debug)]
pub(crate) struct Pair {
    pub(crate) old: Option<Arc<Slice>>,
    pub(crate) new: Option<Arc<Slice>>,
}

impl Pair {
    pub(crate) fn state(&self) -> SliceState {
        match (&self.old, &self.new) {
            (Some(old), Some(new)) if Arc::ptr_eq(old, new) => SliceState::Right,
            (Some(_), Some(_)) => SliceState::ToUpdate,
            (None, _) => SliceState::ToCreate,
            (Some(_), None) => SliceState::ToDelete,
        }
    }

    /// Whether the write would only add terminating pods and the conditions `serving` and `terminating`. Kubernetes 1.21 and earlier omit
    /// all of these.
    fn only_adds_conditions(&self) -> bool {
        let (Some(old), Some(new)) = (&self.old, &self.new) else { return false };
        if old.endpoints.is_empty()
            || old.endpoints.iter().any(|endpoint| endpoint.serving.is_some())
            || old.ports != new.ports
        {
            return false;
        }
        let readiness = |slice: &Slice| -> HashMap<_, _> {
            let listed = slice
                .endpoints
                .iter()
                .filter(|endpoint| endpoint.is_ready() || endpoint.terminating != Some(true));
            listed.map(|endpoint| (endpoint.addresses.clone(), endpoint.is_ready())).collect()
        };
        readiness(old) == readiness(new)
    }

    /// Describes what the write changes. Returns `None` if the slice needs no write.
    pub(crate) fn change(&self) -> Option<String> {
        let endpoints = |count| counted(count, "endpoint");
        let (old, new) = match (&self.old, &self.new) {
            (Some(old), Some(new)) if !Arc::ptr_eq(old, new) => (old, new),
            (None, Some(new)) => return Some(format!("create with {}", endpoints(new.endpoints.len()))),
            (Some(old), None) => return Some(format!("delete with {}", endpoints(old.endpoints.len()))),
            _ => return None,
        };
        let old_by_address: HashMap<_, &Endpoint> = old.endpoints.iter().map(|e| (&e.addresses, e)).collect();
        let (mut added, mut changed, mut hints, mut kept) = (0, 0, 0, 0);
        for endpoint in new.endpoints.iter() {
            match old_by_address.get(&endpoint.addresses) {
                None => added += 1,
                Some(before) if !before.equals_ignoring_hints(endpoint) => {
                    changed += 1;
                    kept += 1;
                }
                Some(before) => {
                    hints += usize::from(before.hints != endpoint.hints);
                    kept += 1;
                }
            }
        }
        let removed = old.endpoints.len().saturating_sub(kept);
        let counts =
            [(added, "added"), (removed, "removed"), (changed, "changed"), (hints, "with new hints")];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        let mut parts: Vec<_> =
            counts.map(|(count, change)| format!("{} {change}", endpoints(count))).collect();
        parts.extend((old.labels != new.labels).then(|| "labels changed".to_owned()));
        parts.extend((old.ports != new.ports).then(|| "ports changed".to_owned()));
        Some(if parts.is_empty() { "metadata changed".to_owned() } else { parts.join(", ") })
    }
}

/// The addresses in `slices`, each with its readiness. Every address appears once without a port, and once for each port of its slice.
fn addresses_and_ports<'a>(
    slices: impl Iterator<Item = &'a Arc<Slice>>,
) -> HashSet<(&'a Address, bool, Option<&'a Port>)> {
    let mut all = HashSet::default();
    for slice in slices {
        for endpoint in slice.endpoints.iter() {
            for port in slice.ports.iter().map(Some).chain([None]) {
                all.extend(endpoint.addresses.iter().map(|address| (address, endpoint.is_ready(), port)));
            }
        }
    }
    all
}

pub(super) fn conditions_of(&Endpoint { ready, serving, terminating, .. }: &Endpoint) -> EndpointConditions {
    EndpointConditions { ready, serving, terminating }
}

pub(super) fn hints_of(endpoint: &Endpoint) -> Option<EndpointHints> {
    endpoint.hints.as_ref().map(|hints| EndpointHints {
        zones: hints.zones.iter().map(ToString::to_string).collect(),
        nodes: hints.nodes.iter().map(ToString::to_string).collect(),
    })
}

/// All controller-managed slices of a Service, before and after the planned writes.
#[derive(Debug)]
pub(crate) struct Planned {
    pub(crate) pairs: Vec<Pair>,
    pub(crate) plan: SlicePlan,
}

impl Planned {
    /// Plans the slices for the pods of a Service.
    ///
    /// If the pods are unknown, the existing slices are assumed to be up to date.
    pub(crate) fn of_pods(
        snapshot: &Snapshot,
        service: &Service,
        max_per_slice: usize,
        pods_known: bool,
    ) -> Self {
        let index = &snapshot.index;
        let in_namespace = index.namespace(&service.namespace);
        let slices = in_namespace
            .map_or(&[][..], |in_namespace| in_namespace.slices_of(SliceManager::Slices, &service.name));
        let plan = if !pods_known {
            SlicePlan::default()
        } else if service.selects_pods() {
            let live: Vec<Arc<Slice>> = slices.iter().filter(|s| !s.deleting).cloned().collect();
            let rules = EndpointRules::new(index, service);
            let inputs = Inputs {
                service,
                rules: &rules,
                slices: &live,
                nodes: &index.nodes,
                topology: &index.topology_for(&rules),
                max_per_slice,
                trigger: None,
            };
            let pods =
                in_namespace.into_iter().flat_map(|in_namespace| in_namespace.pods.pods_of(&service.name));
            let pods: Vec<&Pod> = pods.map(|pod| &**pod).collect();
            plan::plan(&inputs, &Scope::All(pods)).unwrap_or_default()
        } else {
            let mirror = in_namespace
                .map_or(&[][..], |in_namespace| in_namespace.slices_of(SliceManager::Mirrors, &service.name));
            let is_edited = |slice: &Slice| {
                snapshot.edited_slices.contains(&(service.namespace.to_string(), slice.name.to_string()))
            };
            let unedited: Vec<_> = slices.iter().filter(|slice| !is_edited(slice)).cloned().collect();
            plan::without_selector(index, service, &unedited, mirror)
        };
        Self { pairs: pairs(slices, &plan.writes), plan }
    }

    /// Treats slices as up to date if their differences from the plan have one of these harmless causes:
    ///
    /// - An old Kubernetes version wrote the slices.
    /// - The slices are excerpts: copies that were trimmed by hand and have no UID.
    pub(super) fn accepting_old_slices(mut self) -> Self {
        let old = || self.pairs.iter().filter_map(|pair| pair.old.as_ref());
        let is_excerpt = old().next().is_some() && old().all(|slice| slice.uid == Uid::Absent);
        if is_excerpt && addresses_and_ports(old()) == addresses_and_ports(self.desired_slices()) {
            self.pairs.retain_mut(|pair| {
                pair.new.clone_from(&pair.old);
                pair.old.is_some()
            });
        }
        for pair in self.pairs.iter_mut().filter(|pair| pair.only_adds_conditions()) {
            pair.new.clone_from(&pair.old);
        }
        self
    }

    /// Where each pod's endpoint is, and where it would be after the writes.
    pub(crate) fn placements(&self) -> Placements<'_> {
        let mut placements = Placements::default();
        for pair in &self.pairs {
            if let Some(old) = &pair.old {
                placements.current.extend(endpoints_by_pod(old));
            }
            if let Some(new) = &pair.new {
                placements.desired.extend(endpoints_by_pod(new));
            }
        }
        placements
    }

    /// Returns the slices as they would be after the writes.
    pub(crate) fn desired_slices(&self) -> impl Iterator<Item = &Arc<Slice>> {
        self.pairs.iter().filter_map(|pair| pair.new.as_ref())
    }
}

/// Pairs each slice with its state after these writes. The pairs are sorted by name, and the slices to create come last.
pub(crate) fn pairs(slices: &[Arc<Slice>], writes: &[SliceWrite]) -> Vec<Pair> {
    let mut pairs: Vec<Pair> = slices
        .iter()
        .map(|slice| {
            let write = writes.iter().find_map(|write| match write {
                SliceWrite::Update { old, new } if old.name == slice.name => {
                    Some(Some(Arc::new(new.clone())))
                }
                SliceWrite::Delete(old) if old.name == slice.name => Some(None),
                _ => None,
            });
            let new = write.unwrap_or_else(|| Some(Arc::clone(slice)));
            Pair { old: Some(Arc::clone(slice)), new }
        })
        .collect();
    pairs.sort_by(|a, b| a.old.as_ref().map(|s| &s.name).cmp(&b.old.as_ref().map(|s| &s.name)));
    pairs.extend(writes.iter().filter_map(|write| match write {
        SliceWrite::Create(new) => Some(Pair { old: None, new: Some(Arc::new(new.clone())) }),
        _ => None,
    }));
    pairs
}

fn endpoints_by_pod(slice: &Slice) -> impl Iterator<Item = ((AddressType, &str), (&Slice, &Endpoint))> {
    let pods = slice.endpoints.iter().filter_map(|endpoint| Some((&**endpoint.pod()?, endpoint)));
    pods.map(move |(pod, endpoint)| ((slice.family, pod), (slice, endpoint)))
}

type ByPod<'a> = HashMap<(AddressType, &'a str), (&'a Slice, &'a Endpoint)>;

/// Maps an IP family and a pod name to the pod's slice and endpoint, both before and after the planned writes.
#[derive(Debug, Default)]
pub(crate) struct Placements<'a> {
    pub(crate) current: ByPod<'a>,
    pub(crate) desired: ByPod<'a>,
}

impl Placements<'_> {
    /// Fills in the pod's slice, conditions and hints in `verdict`. If `has_slices` is true, meaning that the input includes
    /// EndpointSlices, also fills in the pending change.
    pub(crate) fn fill(&self, verdict: &mut FamilyVerdict, family: AddressType, pod: &str, has_slices: bool) {
        let (current, desired) = (self.current.get(&(family, pod)), self.desired.get(&(family, pod)));
        if let Some((slice, endpoint)) = current {
            verdict.slice = Some(slice.name.to_string());
            verdict.conditions = Some(conditions_of(endpoint));
            verdict.hints = hints_of(endpoint);
        }
        let pending = match (current.map(|(_, endpoint)| *endpoint), desired.map(|(_, endpoint)| *endpoint)) {
            (None, Some(_)) => Some("not in a slice yet".to_owned()),
            (Some(_), None) => Some("not removed from its slice yet".to_owned()),
            (Some(current), Some(desired)) => difference(current, desired),
            (None, None) => None,
        };
        verdict.pending = pending.filter(|_| has_slices);
    }
}

/// Describes how the `current` endpoint differs from the `desired` endpoint. Returns `None` if they are equal.
pub(crate) fn difference(current: &Endpoint, desired: &Endpoint) -> Option<String> {
    let mut parts = Vec::new();
    let conditions = [
        ("ready", current.ready, desired.ready),
        ("serving", current.serving, desired.serving),
        ("terminating", current.terminating, desired.terminating),
    ];
    let describe = |value: Option<bool>| value.map_or("not set".to_owned(), |value| value.to_string());
    for (name, current, desired) in conditions.into_iter().filter(|(_, current, desired)| current != desired)
    {
        parts.push(format!("{name}: {} -> {}", describe(current), describe(desired)));
    }
    if current.hints != desired.hints {
        parts.push("hints change".to_owned());
    }
    if current.addresses != desired.addresses {
        parts.push("address changes".to_owned());
    }
    if (&current.node, &current.zone) != (&desired.node, &desired.zone) {
        parts.push("node or zone changes".to_owned());
    }
    if parts.is_empty() && !current.equals_ignoring_hints(desired) {
        parts.push("endpoint changes".to_owned());
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}
