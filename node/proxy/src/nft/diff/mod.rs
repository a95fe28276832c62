//! Holds the desired table, divided into one part per Service, and computes the steps from one state of the table to the next. No I/O.
//!
//! The table has one of two layouts. In kube-proxy's layout, each Service has its own chains. In the shared layout, Services share chains,
//! and each frontend (an address and port, or a node port) has a route that lists its endpoints.
//!
//! A Service claims a key, such as an address and port, if its part has an element or a route for that key. If two Services claim the same
//! key, one Service owns the key in every set and map: the Service whose claim has the lowest `Rank`.
//!
//! A [`Change`] takes effect in the [`Table`] immediately and can be reverted if the kernel rejects it.

mod part;

use std::collections::{BTreeMap, HashMap};

use smallvec::SmallVec;

pub(crate) use part::Part;

use super::{
    features::Feature,
    model::{Chain, Container, Element, Fragment, Key, NatOrder},
    op::Op,
    shared::{Capacity, Entry, Route, SharedChain, SharedPart},
};
use crate::{endpoint::ServiceKey, names::Name, scheduler::Scheduler};

/// The container and key that identify an element in a table.
pub(crate) type Slot = (Container, Key);

/// The desired contents of a table: a base that all Services share, and one part for each Service.
#[derive(Debug, Default)]
pub struct Table {
    base: Fragment,
    services: HashMap<ServiceKey, Box<Part>>,
    claims: HashMap<Key, SmallVec<ServiceKey, 1>>,
    /// The capacity of the chains that all Services use in the shared layout. It is `None` in kube-proxy's layout.
    pub(crate) capacity: Option<Capacity>,
    /// The last ID that the shared layout assigned for session affinity.
    pub(crate) last_affinity_id: u32,
    /// Whether `route_localnet` is on, in which case a rule must protect loopback addresses from other hosts, regardless of the settings.
    pub(crate) routes_loopback: bool,
    pub(crate) nat_order: NatOrder,
    /// The features that the kernel lacks. The planner omits the rules that need a missing optional feature.
    pub(crate) missing: Vec<Feature>,
}

/// The contents of all sets and maps for one key.
#[derive(Debug)]
struct KeyContents {
    elements: Vec<Element>,
    entries: Vec<Entry>,
}

/// Steps that the kernel has not confirmed yet.
#[derive(Debug, Default)]
#[must_use = "a change that the kernel rejected must be reverted"]
pub(crate) struct Change {
    base_before: Option<Fragment>,
    capacity_before: Option<Capacity>,
    before: Vec<(ServiceKey, Option<Part>)>,
    /// The previous contents of the keys that may have changed.
    elements: BTreeMap<Key, KeyContents>,
    /// The number of endpoints in changed routes.
    route_endpoints: usize,
    flushes: Vec<Op>,
    set_deletes: Vec<Op>,
    set_adds: Vec<Op>,
    chain_adds: Vec<Op>,
    rules: Vec<Op>,
    stale: Vec<Name>,
}

impl Change {
    /// The approximate number of steps. The steps for elements are estimated, and the other steps are counted.
    pub(crate) fn len(&self) -> usize {
        self.flushes.len()
            + self.set_deletes.len()
            + self.set_adds.len()
            + self.chain_adds.len()
            + self.rules.len()
            + self.elements.len()
            + self.route_endpoints
    }

    /// The chains that nothing refers to any more. The change empties them, and they can be deleted a little later.
    ///
    /// The delay is needed on kernels before 6.2. When an element is deleted, these kernels keep its reference to a chain for a moment.
    pub(crate) fn stale(&self) -> &[Name] {
        &self.stale
    }

    /// Computes the steps from the old state of a part to the new one. Each state comes with its scheduler.
    fn add_part(
        &mut self,
        (old, previous): (&Fragment, Scheduler),
        (new, scheduler): (&Fragment, Scheduler),
    ) {
        let chains: HashMap<&str, &Chain> = old.chains.iter().map(|chain| (&*chain.name, chain)).collect();
        let timeouts: HashMap<&str, u32> = old.affinity.iter().map(|set| (&*set.name, set.timeout)).collect();
        let (mut kept_chains, mut kept_sets) = (0, 0);
        // A set whose timeout changes is recreated, so the rules that use it must be rewritten too.
        let mut recreated_sets = Vec::new();
        for set in &new.affinity {
            match timeouts.get(&*set.name) {
                Some(timeout) if *timeout == set.timeout => kept_sets += 1,
                Some(_) => {
                    kept_sets += 1;
                    recreated_sets.push(&set.name);
                    self.set_deletes.push(Op::DeleteSet(set.name.clone()));
                    self.set_adds.push(Op::AddAffinitySet(set.clone()));
                }
                None => self.set_adds.push(Op::AddAffinitySet(set.clone())),
            }
        }
        for chain in &new.chains {
            match chains.get(&*chain.name) {
                None => {
                    self.chain_adds.push(add_chain(chain));
                    self.rules.extend(Op::rules(chain, scheduler));
                }
                Some(before) => {
                    kept_chains += 1;
                    if before.rules != chain.rules || previous != scheduler || !recreated_sets.is_empty() {
                        self.flushes.push(Op::FlushChain(chain.name.clone()));
                        self.rules.extend(Op::rules(chain, scheduler));
                    }
                }
            }
        }
        if kept_chains < old.chains.len() {
            let new: std::collections::HashSet<&str> = new.chains.iter().map(|chain| &*chain.name).collect();
            for chain in old.chains.iter().filter(|chain| !new.contains(&*chain.name)) {
                self.flushes.push(Op::FlushChain(chain.name.clone()));
                self.stale.push(chain.name.clone());
            }
        }
        if kept_sets < old.affinity.len() {
            let new: std::collections::HashSet<&str> = new.affinity.iter().map(|set| &*set.name).collect();
            let gone = old.affinity.iter().filter(|set| !new.contains(&*set.name));
            self.set_deletes.extend(gone.map(|set| Op::DeleteSet(set.name.clone())));
        }
    }

    /// Rewrites the affinity chains that changed. These chains are also in the Service's fragment, so `add_part` creates and removes them.
    fn add_affinity(&mut self, old: &SharedPart, new: &SharedPart) {
        for chain in &new.affinity {
            let before = old.affinity_chain(&chain.name);
            if before != Some(chain) {
                self.flushes.extend(before.map(|_| Op::FlushChain(chain.name.clone())));
                self.rules.extend(Op::shared_rules(&chain.name, chain.rules()));
            }
        }
    }
}

/// Returns the step that creates a chain without its rules.
pub(crate) fn add_chain(chain: &Chain) -> Op {
    Op::AddChain(Chain { rules: Vec::new(), ..chain.clone() })
}

impl Table {
    /// The part that all Services share.
    pub(crate) const fn base(&self) -> &Fragment {
        &self.base
    }

    /// The Services that have a part, in arbitrary order.
    pub(crate) fn services(&self) -> impl Iterator<Item = &ServiceKey> {
        self.services.keys()
    }

    /// All chains.
    pub(crate) fn chains(&self) -> impl Iterator<Item = &Chain> {
        self.scheduled_chains().map(|(chain, _)| chain)
    }

    /// All chains, each with the scheduler of its Service.
    pub(crate) fn scheduled_chains(&self) -> impl Iterator<Item = (&Chain, Scheduler)> {
        let services = self.services.values().map(|part| (&part.fragment, part.scheduler));
        (std::iter::once((&self.base, Scheduler::Random)).chain(services))
            .flat_map(|(fragment, scheduler)| fragment.chains.iter().map(move |chain| (chain, scheduler)))
    }

    /// All session affinity sets.
    pub(crate) fn affinity(&self) -> impl Iterator<Item = &super::model::AffinitySet> {
        self.services.values().flat_map(|part| &part.fragment.affinity)
    }

    /// All elements, each once.
    pub(crate) fn elements(&self) -> impl Iterator<Item = &Element> {
        self.base.elements.iter().chain(self.claims.keys().flat_map(|key| self.owner_elements(*key)))
    }

    /// Returns the element with this container and key. If several Services claim the key, only the owner's elements count.
    pub(crate) fn element(&self, (container, key): Slot) -> Option<&Element> {
        self.elements_of(key).find(|element| element.container == container)
    }

    pub(crate) fn part(&self, key: &ServiceKey) -> Option<&Part> {
        self.services.get(key).map(|part| &**part)
    }

    /// The route of the Service that owns a frontend.
    pub(crate) fn route(&self, frontend: Key) -> Option<&Route> {
        self.owner(frontend)?.shared.route(frontend)
    }

    pub(crate) fn routes(&self) -> impl Iterator<Item = &Route> {
        self.claims.keys().filter_map(|key| self.route(*key))
    }

    /// The chains whose rules use the shared sets, including the chains of Services with affinity.
    pub(crate) fn shared_chains(&self) -> impl Iterator<Item = SharedChain> {
        let affinity = self.services.values().flat_map(|part| &part.shared.affinity);
        (self.capacity.into_iter().flat_map(Capacity::chains))
            .chain(affinity.map(|chain| SharedChain { name: chain.name.clone(), rules: chain.rules() }))
    }

    fn owner(&self, key: Key) -> Option<&Part> {
        match (key, &self.claims.get(&key)?[..]) {
            // An element of a plain set has no verdict, so it is the same for every Service, and any of the Services can be the owner.
            (_, [only]) | (Key::Address(_) | Key::Connection(..), [only, ..]) => self.part(only),
            (_, claims) => {
                let parts = claims.iter().filter_map(|service| Some((self.part(service)?, service)));
                parts.min_by_key(|(part, service)| (part.rank(key), *service)).map(|(part, _)| part)
            }
        }
    }

    fn owner_elements(&self, key: Key) -> &[Element] {
        self.owner(key).map_or(&[], |part| part.elements(key))
    }

    fn elements_of(&self, key: Key) -> impl Iterator<Item = &Element> {
        self.owner_elements(key)
            .iter()
            .chain(self.base.elements.iter().filter(move |element| element.key == key))
    }

    fn contents_of(&self, key: Key) -> KeyContents {
        let entries = self.route(key).map_or_default(Route::entries);
        KeyContents { elements: self.elements_of(key).cloned().collect(), entries }
    }

    /// Sets the part that belongs to no Service.
    pub(crate) fn set_base(&mut self, base: Fragment, change: &mut Change) {
        if self.base == base {
            return;
        }
        change.add_part((&self.base, Scheduler::Random), (&base, Scheduler::Random));
        for element in self.base.elements.iter().chain(&base.elements) {
            change.elements.entry(element.key).or_insert_with(|| self.contents_of(element.key));
        }
        let before = std::mem::replace(&mut self.base, base);
        change.base_before.get_or_insert(before);
    }

    /// Sets the part of a Service, or removes it.
    pub(crate) fn set(&mut self, service: &ServiceKey, mut part: Option<Part>, change: &mut Change) {
        let empty = Part::default();
        let old = self.services.get(service).map_or(&empty, |part| &**part);
        if let Some(part) = &mut part {
            part.shared.inherit(&old.shared, &mut self.last_affinity_id);
        }
        if self.part(service) == part.as_ref() {
            return;
        }
        let new = part.as_ref().unwrap_or(&empty);
        change.add_part((&old.fragment, old.scheduler), (&new.fragment, new.scheduler));
        change.add_affinity(&old.shared, &new.shared);
        for key in old.keys().chain(new.keys()) {
            let [before, after] =
                [old, new].map(|part| (part.elements(key), part.shared.route(key), part.rank(key)));
            if before != after {
                change.elements.entry(key).or_insert_with(|| {
                    change.route_endpoints += after.1.or(before.1).map_or(0, |route| route.endpoints.len());
                    self.contents_of(key)
                });
            }
        }
        change.capacity_before = change.capacity_before.or(self.capacity);
        let before = self.put(service, part);
        change.before.push((service.clone(), before));
    }

    /// Replaces the part of a Service without computing steps, and returns the previous part.
    pub(crate) fn put(&mut self, service: &ServiceKey, part: Option<Part>) -> Option<Part> {
        let before = self.services.remove(service).map(|part| *part);
        for key in before.iter().flat_map(Part::keys) {
            if !part.as_ref().is_some_and(|part| part.claims(key))
                && let Some(claims) = self.claims.get_mut(&key)
            {
                claims.retain(|claimant| claimant != service);
                if claims.is_empty() {
                    self.claims.remove(&key);
                }
            }
        }
        let Some(part) = part else { return before };
        for key in part.keys().filter(|key| !before.as_ref().is_some_and(|before| before.claims(*key))) {
            let claims = self.claims.entry(key).or_default();
            if claims.last() != Some(service) {
                claims.push(service.clone());
            }
        }
        if let Some(capacity) = &mut self.capacity {
            for (list, slots) in part.shared.routes.iter().flat_map(Route::sizes) {
                capacity.grow(list, slots);
            }
        }
        self.services.insert(service.clone(), Box::new(part));
        before
    }

    /// The steps of a change. They are ordered so that no object is used before it exists, or removed while it is in use.
    pub(crate) fn steps(&self, change: &Change) -> Vec<Op> {
        let (mut steps, mut final_steps) = (Vec::new(), Vec::new());
        for (key, before) in &change.elements {
            let after = self.contents_of(*key);
            let removed = before.elements.iter().filter(|element| !after.elements.contains(element));
            steps.extend(removed.map(|element| Op::DeleteElement(element.clone())));
            final_steps.extend(Op::entries(*key, &before.entries, &after.entries));
            let added = after.elements.into_iter().filter(|element| !before.elements.contains(element));
            final_steps.extend(added.map(Op::AddElement));
        }
        for ops in [&change.flushes, &change.set_deletes, &change.set_adds, &change.chain_adds] {
            steps.extend_from_slice(ops);
        }
        steps.extend_from_slice(&change.rules);
        if let Some((before, after)) =
            change.capacity_before.zip(self.capacity).filter(|(before, after)| before != after)
        {
            let before = before.chains();
            for SharedChain { name, rules } in
                after.chains().into_iter().filter(|chain| !before.contains(chain))
            {
                let exists = before.iter().any(|chain| chain.name == name);
                steps.push(if exists {
                    Op::FlushChain(name.clone())
                } else {
                    Op::AddChain(Chain::new(name.clone(), []))
                });
                steps.extend(Op::shared_rules(&name, rules));
            }
        }
        steps.extend(final_steps);
        steps
    }

    /// Undoes a change that the kernel rejected.
    pub(crate) fn revert(&mut self, change: Change) {
        for (key, before) in change.before.into_iter().rev() {
            self.put(&key, before);
        }
        self.capacity = change.capacity_before.or(self.capacity);
        if let Some(base) = change.base_before {
            self.base = base;
        }
    }
}

#[cfg(test)]
mod tests;
