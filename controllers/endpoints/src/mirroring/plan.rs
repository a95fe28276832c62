//! Pure functions that plan the slices that mirror an `Endpoints` object.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use foldhash::{HashMap, HashMapExt};
use service_api::keys;
use service_client::text::{Address, Labels, Text, Uid};

use crate::cache::endpoints::EndpointsObject;
use crate::objects::subsets::{Repacker, Subset, SubsetAddress};
use crate::objects::{AddressType, Endpoint, Owner, Ports, Slice, Target};
use crate::requests::slices::SliceWrite;

/// The writes for an `Endpoints` object, and the counts that its metrics and Events report.
#[derive(Clone, Debug, Default)]
pub struct MirrorPlan {
    /// The writes.
    pub writes: Vec<SliceWrite>,
    /// The number of addresses that are skipped because their subset has too many addresses.
    pub skipped: usize,
    /// The number of addresses that are skipped because they are not valid IP addresses.
    pub invalid: usize,
    /// The number of endpoints that are added to a slice.
    pub added: usize,
    /// The number of endpoints that are updated in place.
    pub updated: usize,
    /// The number of endpoints that are removed from a slice.
    pub removed: usize,
}

/// Whether an `Endpoints` object is mirrored. It is not mirrored if it has the label `skip-mirror` or is the lock of a leader election.
#[must_use]
pub fn is_mirrored(object: &EndpointsObject) -> bool {
    object.labels.get(keys::SKIP_MIRROR).is_none_or(|v| &**v != "true")
        && object.annotations.get(keys::LEADER).is_none()
}

/// The desired endpoints of one slice, which share an IP family and a set of ports.
struct DesiredSlice {
    family: AddressType,
    ports: Ports,
    endpoints: Vec<Endpoint>,
    positions: HashMap<Identity, usize>,
}

/// The identity of an endpoint: its address, its hostname, and the namespace and name in its `targetRef`.
type Identity = (Address, Option<Text>, Option<Text>, Option<Text>);

impl DesiredSlice {
    /// Adds an endpoint, or replaces the endpoint with the same identity. Duplicates occur because one address can have several text forms.
    fn add(&mut self, endpoint: Endpoint) {
        let position = *self.positions.entry(identity(&endpoint)).or_insert(self.endpoints.len());
        match self.endpoints.get_mut(position) {
            Some(duplicate) => *duplicate = endpoint,
            None => self.endpoints.push(endpoint),
        }
    }
}

fn identity(endpoint: &Endpoint) -> Identity {
    let address = endpoint.addresses.first().cloned().unwrap_or(Address::Text("".into()));
    let (namespace, name) = match &endpoint.target {
        Some(Target::Other(other)) => {
            (other.namespace.as_deref().map(Text::from), other.name.as_deref().map(Text::from))
        }
        _ => (None, endpoint.pod().cloned()),
    };
    (address, endpoint.hostname.clone(), namespace, name)
}

/// Plans the slices that mirror `object`: one slice for each IP family and set of ports. At most `max` addresses of each subset are
/// mirrored.
#[must_use]
pub fn plan(
    name: &Text,
    object: &EndpointsObject,
    subsets: &[Subset],
    slices: &[Arc<Slice>],
    max: usize,
) -> MirrorPlan {
    let mut plan = MirrorPlan::default();
    let mirrored = desired_slices(subsets, max, &mut plan);
    let mut unmatched: Vec<Option<&Arc<Slice>>> = slices.iter().filter(|s| !s.deleting).map(Some).collect();
    let mut first_with_ports: HashMap<(AddressType, Ports), usize> = HashMap::new();
    for (position, slice) in unmatched.iter().flatten().enumerate() {
        first_with_ports.entry((slice.family, slice.ports.clone())).or_insert(position);
    }
    let mut creates: BTreeMap<AddressType, VecDeque<DesiredSlice>> = BTreeMap::new();
    let annotations = object.annotations.without(|k| k == keys::TRIGGER_TIME || k == keys::LAST_APPLIED);
    for desired in mirrored {
        let position = first_with_ports.get(&(desired.family, desired.ports.clone()));
        let Some(old) = position.and_then(|position| unmatched[*position].take()) else {
            plan.added += desired.endpoints.len();
            creates.entry(desired.family).or_default().push_back(desired);
            continue;
        };
        let kept = old.endpoints.iter().filter(|e| desired.positions.contains_key(&identity(e))).count();
        plan.added += desired.endpoints.len() - kept.min(desired.endpoints.len());
        plan.removed += old.endpoints.len() - kept;
        let changed = |e: &&Endpoint| {
            let new =
                desired.positions.get(&identity(e)).and_then(|position| desired.endpoints.get(*position));
            new.is_some_and(|new| !new.equals_ignoring_hints(e))
        };
        plan.updated += old.endpoints.iter().filter(changed).count();
        let is_set_by_controller = |key: &str| key == keys::MANAGED_BY || key == keys::SERVICE_NAME;
        let is_up_to_date = !has_deleted_owner(name, object, old)
            && same_endpoints(&old.endpoints, &desired.endpoints)
            && old.labels.equal_without(&object.labels, is_set_by_controller)
            && old.annotations == annotations;
        if !is_up_to_date {
            let new = Slice { generate_name: None, ..new_slice(name, object, &annotations, desired) };
            plan.writes.push(rewrite(old, new));
        }
    }
    for old in unmatched.into_iter().flatten() {
        plan.removed += old.endpoints.len();
        let Some(desired) = creates.get_mut(&old.family).and_then(VecDeque::pop_front) else {
            plan.writes.push(SliceWrite::Delete(Arc::clone(old)));
            continue;
        };
        plan.writes.push(rewrite(old, new_slice(name, object, &annotations, desired)));
    }
    if !object.deleting {
        plan.writes.extend(
            creates
                .into_values()
                .flatten()
                .map(|desired| SliceWrite::Create(new_slice(name, object, &annotations, desired))),
        );
    }
    plan
}

/// Whether a slice is owned by a deleted `Endpoints` object of the same name, so that the garbage collector would delete it.
fn has_deleted_owner(name: &Text, object: &EndpointsObject, slice: &Slice) -> bool {
    slice.owners.iter().any(|o| &*o.kind == "Endpoints" && o.name == *name && o.uid != object.uid)
}

/// Returns the writes that delete these mirrored slices.
#[must_use]
pub fn remove(slices: &[Arc<Slice>]) -> Vec<SliceWrite> {
    slices.iter().filter(|s| !s.deleting).map(|s| SliceWrite::Delete(Arc::clone(s))).collect()
}

fn desired_slices(subsets: &[Subset], max: usize, plan: &mut MirrorPlan) -> Vec<DesiredSlice> {
    let mut packer = Repacker::default();
    for subset in subsets {
        for (ready, addresses) in [(true, &subset.ready), (false, &subset.not_ready)] {
            for address in addresses {
                packer.add(address.clone(), ready, &subset.ports);
            }
        }
    }
    let mut mirrored: Vec<DesiredSlice> = Vec::new();
    let mut position_by_ports = HashMap::new();
    for subset in packer.finish() {
        let ports: Ports = subset.ports.iter().cloned().collect();
        let mut room = max;
        for (ready, addresses) in [(true, &subset.ready), (false, &subset.not_ready)] {
            for address in addresses {
                let family = match address.ip.is_ipv6() {
                    None => {
                        plan.invalid += 1;
                        continue;
                    }
                    Some(_) if room == 0 => {
                        plan.skipped += 1;
                        continue;
                    }
                    Some(true) => AddressType::IPv6,
                    Some(false) => AddressType::IPv4,
                };
                room -= 1;
                let position = *position_by_ports.entry((family, ports.clone())).or_insert(mirrored.len());
                if position == mirrored.len() {
                    mirrored.push(DesiredSlice {
                        family,
                        ports: ports.clone(),
                        endpoints: Vec::new(),
                        positions: HashMap::new(),
                    });
                }
                mirrored[position].add(endpoint(address, ready));
            }
        }
    }
    mirrored
}

fn endpoint(address: &SubsetAddress, ready: bool) -> Endpoint {
    Endpoint {
        addresses: [address.ip.clone().canonical()].into_iter().collect(),
        ready: Some(ready),
        serving: None,
        terminating: None,
        hostname: address.hostname.clone(),
        target: address.target.clone(),
        node: address.node.clone(),
        zone: None,
        hints: None,
    }
}

/// Whether both lists have the same endpoints, in any order.
fn same_endpoints(old: &[Endpoint], new: &[Endpoint]) -> bool {
    if old.len() != new.len() {
        return false;
    }
    let mut by_address: HashMap<_, Vec<&Endpoint>> = HashMap::with_capacity(old.len());
    for endpoint in old {
        by_address.entry(&endpoint.addresses).or_default().push(endpoint);
    }
    new.iter().all(|desired| {
        let found = by_address.get_mut(&desired.addresses);
        found.is_some_and(|list| {
            list.iter()
                .position(|e| e.equals_ignoring_hints(desired))
                .map(|position| list.swap_remove(position))
                .is_some()
        })
    })
}

/// Returns the update that overwrites `old` with the content of `new`.
fn rewrite(old: &Arc<Slice>, new: Slice) -> SliceWrite {
    let new = Slice {
        name: Arc::clone(&old.name),
        uid: old.uid.clone(),
        version: old.version,
        finalizers: Arc::clone(&old.finalizers),
        ..new
    };
    SliceWrite::Update { old: Arc::clone(old), new }
}

fn new_slice(name: &Text, object: &EndpointsObject, annotations: &Labels, desired: DesiredSlice) -> Slice {
    Slice {
        name: Text::default(),
        uid: Uid::Absent,
        version: 0,
        generation: 0,
        generate_name: Some(format!("{name}-").into()),
        labels: object.labels.with(keys::MANAGED_BY, keys::MIRROR_MANAGER).with(keys::SERVICE_NAME, name),
        annotations: annotations.clone(),
        owners: Arc::new([Owner::controller("Endpoints", name, &object.uid)]),
        finalizers: Arc::default(),
        deleting: false,
        family: desired.family,
        ports: desired.ports,
        endpoints: Arc::new(desired.endpoints),
    }
}
