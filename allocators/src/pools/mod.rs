//! ServicePools, which assign parts of the ranges to the Services that they select.
//!
//! ```text
//!   ServicePools --> define: parts, reservations, faults
//!                        |
//!   allocated, released -+--> Pools: a set of unavailable values for each part
//!                        |
//!   a Service, its namespace's labels --> membership --> Chooser: a plan's Source
//! ```
//!
//! Each part of a pool withholds the values that are allocated, reserved, cooling down or held for a request in flight. A
//! [`Chooser`] chooses among the rest, but never allocates. The time is always an argument. Without any pool, the choice is the
//! same as from the whole ranges.

mod availability;
mod chooser;
mod cooling;
mod define;
mod describe;
mod field;
mod fill;
mod origin;
mod parts;
mod policy;
mod ports;
mod ranged;
mod reservations;
mod share;
mod status;
mod steered;
mod users;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use k8s_openapi::api::core::v1::Service;
use service_api::crds::{Fallback, ServicePool};

use crate::ip::AddressLedger;
use crate::plan::Allocations;
use crate::port::PortLedger;
use crate::prefix::Family;
use crate::service_key::ServiceKey;
use crate::value::Key;
use cooling::Cooling;
pub(crate) use cooling::Freed;
use define::Definition;
use parts::Parts;
use reservations::Declared;

pub use crate::refusal::PoolRefusal;
pub use crate::value::{Kind, Seconds, Value};
pub use availability::{Availability, Withheld};
pub use chooser::{Chooser, Hints, Shortage};
pub use define::PoolFault;
pub use describe::{Allocated, Reason};
pub use field::{Field, FieldValue, fields_of};
pub use fill::{Level, PoolUsage};
pub use origin::{Band, Origin, Scope};
pub use policy::{Membership, Policy, Violation, is_system_service, values_of};
pub use reservations::{UnusedCause, UnusedReservation};
pub use share::{Share, ShareError};
pub use steered::Steered;
pub use users::PoolUsers;

/// One pool of [`Pools`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PoolId(usize);

fn is_usable(value: Value, ledger: &Allocations) -> bool {
    match value {
        Value::Address(address) => ledger.addresses.is_usable(address),
        Value::Port(port) => ledger.ports.check_range(port.into()).is_ok(),
    }
}

fn unusable(value: Value, owner: &ServiceKey) -> String {
    format!(
        "the reservation of {value} for Service {owner} is ignored: the value is excluded or outside the usable ranges"
    )
}

#[derive(Debug, Clone)]
struct Reserved {
    pool: PoolId,
    owner: ServiceKey,
    until: Option<Seconds>,
}

impl Reserved {
    fn is_over(&self, now: Seconds) -> bool {
        self.until.is_some_and(|until| until <= now)
    }
}

/// One value that was chosen and is not stored yet.
#[derive(Debug, Clone)]
struct Held {
    until: Seconds,
}

/// All pools, and the values that they withhold.
#[derive(Debug, Clone, Default)]
pub struct Pools {
    /// In the order in which they are matched against a Service.
    all: Vec<Definition>,
    faults: Vec<PoolFault>,
    parts: BTreeMap<Kind, Parts>,
    cooling: Vec<Cooling>,
    declared: HashMap<ServiceKey, Vec<Declared>>,
    reserved: BTreeMap<(Kind, Key), Reserved>,
    reserved_for: HashMap<ServiceKey, Vec<(Kind, Key)>>,
    reserved_until: BTreeSet<(Seconds, Kind, Key)>,
    held: BTreeMap<(Kind, Key), Held>,
    held_until: BTreeSet<(Seconds, Kind, Key)>,
}

impl Pools {
    /// The pools of these objects, with no value allocated yet. The faults of a pool are listed by [`Self::faults`], and its
    /// valid parts are still used.
    pub fn new<'a>(objects: impl IntoIterator<Item = &'a ServicePool>) -> Self {
        let mut pools = Self::default();
        let mut definitions: Vec<(Definition, &ServicePool)> = Vec::new();
        for object in objects {
            let (definition, faults) = Definition::of(object);
            pools.faults.extend(faults);
            definitions.push((definition, object));
        }
        definitions.sort_by(|(a, _), (b, _)| b.priority.cmp(&a.priority).then_with(|| a.name.cmp(&b.name)));
        for (i, (definition, object)) in definitions.into_iter().enumerate() {
            pools.add(PoolId(i), definition, object);
        }
        pools
    }

    fn add(&mut self, id: PoolId, definition: Definition, object: &ServicePool) {
        for stretch in &definition.stretches {
            let parts = self.parts.entry(stretch.kind).or_default();
            if let Some(other) = parts.add(id, stretch) {
                let other = self.all.get(other.0).map_or(definition.name.as_str(), |p| p.name.as_str());
                self.faults.push(PoolFault {
                    pool: definition.name.clone(),
                    text: format!(
                        "{} is entirely within ServicePool {other}, which takes precedence",
                        stretch.text
                    ),
                });
            }
        }
        let cool_down = definition.cool_down;
        self.all.push(definition);
        self.cooling.push(Cooling::new(cool_down));
        self.reserve(id, &object.spec.reservations);
    }

    /// Takes over the allocated values from `ledger`, and the cool-downs and holds from `before`, which are the pools before one
    /// of their objects changed. A value keeps its state if the pool of the same name still contains it.
    pub fn adopt(&mut self, before: &Self, ledger: &Allocations) {
        for ((kind, key), held) in &before.held {
            self.hold_key(*kind, *key, held.until);
        }
        for (definition, cooling) in before.all.iter().zip(&before.cooling) {
            let Some(id) = self.all.iter().position(|p| p.name == definition.name) else { continue };
            for (kind, key, freed) in cooling.iter() {
                if self.part_of(kind, key) == Some(PoolId(id)) && self.all[id].cool_down > 0 {
                    self.cooling[id].insert(kind, key, freed.clone());
                    self.refresh(kind, key, false);
                }
            }
        }
        for address in ledger.addresses.iter() {
            self.follow(Value::Address(address), ledger);
        }
        for (port, _) in ledger.ports.held() {
            self.follow(Value::Port(port), ledger);
        }
    }

    /// Whether there is no pool.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The faults of single pools, and the conflicts between pools.
    pub fn faults(&self) -> &[PoolFault] {
        &self.faults
    }

    /// A warning for each value that is reserved for the Service but cannot be allocated.
    /// [`Policy::unused_reservations`] also reports the other causes.
    pub fn unusable_reservations(&self, service: &ServiceKey, ledger: &Allocations) -> Vec<String> {
        let own = self
            .reserved_for
            .get(service)
            .into_iter()
            .flatten()
            .filter_map(|(kind, key)| Value::at(*kind, *key));
        own.filter(|value| !is_usable(*value, ledger)).map(|value| unusable(value, service)).collect()
    }

    /// The parts and reservations that are outside every usable range.
    pub fn outside(&self, ledger: &Allocations) -> Vec<PoolFault> {
        let all = self.all.iter().flat_map(|pool| pool.stretches.iter().map(move |s| (pool, s)));
        // Without any ServiceCIDR the address ranges are unknown, not empty.
        let known = |kind| kind == Kind::Port || ledger.addresses.usage().next().is_some();
        let outside = all.filter(|(_, stretch)| known(stretch.kind) && !stretch.is_inside(ledger));
        outside
            .map(|(pool, stretch)| PoolFault {
                pool: pool.name.clone(),
                text: format!("{} is in no {}", stretch.text, stretch.range_kind()),
            })
            .chain(self.reserved.iter().filter_map(|(&(kind, key), reserved)| {
                let value = Value::at(kind, key).filter(|value| known(kind) && !is_usable(*value, ledger))?;
                Some(PoolFault {
                    pool: self.all[reserved.pool.0].name.clone(),
                    text: unusable(value, &reserved.owner),
                })
            }))
            .collect()
    }

    /// Describes the parts and reservations of one kind that the ranges of `ledger` do not contain.
    pub(crate) fn not_contained(&self, kind: Kind, ledger: &Allocations) -> Vec<String> {
        let mut found = Vec::new();
        for pool in &self.all {
            let fallback = if pool.fallback == Fallback::Allowed { "allows" } else { "forbids" };
            for part in pool.stretches.iter().filter(|part| part.kind == kind && !part.is_inside(ledger)) {
                found.push(format!("{} of ServicePool {}, which {fallback} fallback", part.text, pool.name));
            }
        }
        for ((_, key), Reserved { pool, owner, .. }) in self.reserved.range((kind, 0)..=(kind, Key::MAX)) {
            if let Some(value) = Value::at(kind, *key).filter(|value| !is_usable(*value, ledger)) {
                found.push(format!(
                    "{value}, which ServicePool {} reserves for Service {owner}",
                    self.all[pool.0].name
                ));
            }
        }
        found
    }

    /// The names of all pools.
    pub fn names(&self) -> impl Iterator<Item = (PoolId, &str)> {
        self.all.iter().enumerate().map(|(i, pool)| (PoolId(i), pool.name.as_str()))
    }

    /// The first pool that selects `service`. [`Self::membership`] gives its pool for each kind of value.
    pub fn find(&self, service: &Service, namespace: &BTreeMap<String, String>) -> Option<PoolId> {
        let none = BTreeMap::new();
        let labels = service.metadata.labels.as_ref().unwrap_or(&none);
        self.all.iter().position(|pool| pool.is_for(labels, namespace)).map(PoolId)
    }

    /// Whether pools affect the Service's choice of a value of this kind. They do if its own pool has such values, or if any
    /// pool withholds some from it or reserves some for it.
    pub fn steers(&self, pool: Option<PoolId>, _service: &ServiceKey, kind: Kind) -> bool {
        pool.is_some_and(|id| self.all[id.0].has(kind))
            || self.all.iter().any(|p| (p.exclusive || p.cool_down > 0) && p.has(kind))
            || self.reserved.range((kind, 0)..=(kind, Key::MAX)).next().is_some()
    }

    /// Whether membership depends on the labels of namespaces.
    pub fn selects_namespaces(&self) -> bool {
        self.all.iter().any(|pool| pool.selects_namespaces)
    }

    /// The Service that released the value, if its pool has a cool-down and no Service has used it since.
    pub fn last_owner(&self, value: Value) -> Option<&ServiceKey> {
        let (kind, key) = value.locate();
        self.cooling[self.part_of(kind, key)?.0].get(kind, key)?.owner.as_ref()
    }

    /// The Service that the value is reserved for.
    pub fn reserved_for(&self, value: Value) -> Option<&ServiceKey> {
        self.reserved.get(&value.locate()).map(|reserved| &reserved.owner)
    }

    /// Copies from `ledger` whether the value is taken, without starting or ending a cool-down.
    pub(crate) fn follow(&mut self, value: Value, ledger: &Allocations) {
        if !self.is_empty() {
            let (kind, key) = value.locate();
            self.refresh(kind, key, ledger.contains(value));
        }
    }

    /// Replaces all holds (see [`Self::hold`]) with those of `values` that are not taken.
    pub fn set_pending(&mut self, values: impl IntoIterator<Item = Value>, ledger: &Allocations) {
        self.held_until.clear();
        for value in std::mem::take(&mut self.held).into_keys().filter_map(|(kind, key)| Value::at(kind, key))
        {
            self.follow(value, ledger);
        }
        for value in values.into_iter().filter(|value| !ledger.contains(*value)) {
            self.hold(value, Seconds::MAX);
        }
    }

    /// Records that the value is allocated.
    pub fn take(&mut self, value: Value) {
        let (kind, key) = value.locate();
        if let Some(held) = self.held.remove(&(kind, key)) {
            self.held_until.remove(&(held.until, kind, key));
        }
        if let Some(id) = self.part_of(kind, key) {
            self.cooling[id.0].remove(kind, key);
        }
        self.refresh(kind, key, true);
    }

    /// Records that the value was released at `now`, by `owner` if that is known.
    pub fn give_back(&mut self, value: Value, owner: Option<&ServiceKey>, now: Seconds) {
        self.cool(value, Freed::new(owner.cloned(), now));
    }

    pub(crate) fn cool(&mut self, value: Value, freed: Freed) {
        let (kind, key) = value.locate();
        if let Some(id) = self.part_of(kind, key)
            && self.all[id.0].cool_down > 0
            && let Some((kind, key)) = self.cooling[id.0].insert(kind, key, freed)
        {
            self.refresh(kind, key, false);
        }
        self.refresh(kind, key, false);
    }

    /// Keeps a chosen value from being chosen again before `until`. Allocating it ends the hold.
    pub fn hold(&mut self, value: Value, until: Seconds) {
        let (kind, key) = value.locate();
        self.hold_key(kind, key, until);
    }

    fn hold_key(&mut self, kind: Kind, key: Key, until: Seconds) {
        if let Some(old) = self.held.insert((kind, key), Held { until }) {
            self.held_until.remove(&(old.until, kind, key));
        }
        self.held_until.insert((until, kind, key));
        self.refresh(kind, key, false);
    }

    /// Ends the holds and the reservations that have expired at `now`.
    pub fn advance(&mut self, now: Seconds, ledger: &Allocations) {
        while let Some(&(until, kind, key)) = self.held_until.first()
            && until <= now
        {
            self.held_until.pop_first();
            self.held.remove(&(kind, key));
            let taken = Value::at(kind, key).is_some_and(|value| ledger.contains(value));
            self.refresh(kind, key, taken);
        }
        while let Some(&(until, kind, key)) = self.reserved_until.first()
            && until <= now
        {
            self.reserved_until.pop_first();
            if let Some(reserved) = self.reserved.remove(&(kind, key))
                && let Some(all) = self.reserved_for.get_mut(&reserved.owner)
            {
                all.retain(|at| *at != (kind, key));
                if all.is_empty() {
                    self.reserved_for.remove(&reserved.owner);
                }
            }
            let taken = Value::at(kind, key).is_some_and(|value| ledger.contains(value));
            self.refresh(kind, key, taken);
        }
    }

    /// The usage of each pool, in the order of [`Self::names`].
    pub fn usage<'a>(&'a self, ledger: &'a Allocations) -> impl Iterator<Item = PoolUsage> + 'a {
        self.names().map(|(id, name)| self.fill(id, name, ledger))
    }

    /// The usage of the pool of this name.
    pub fn usage_of(&self, name: &str, ledger: &Allocations) -> Option<PoolUsage> {
        let (id, name) = self.names().find(|(_, own)| *own == name)?;
        Some(self.fill(id, name, ledger))
    }

    fn fill(&self, id: PoolId, name: &str, ledger: &Allocations) -> PoolUsage {
        let of_kind = |kind| {
            let ranges: &dyn Open = if kind == Kind::Port { &ledger.ports } else { &ledger.addresses };
            Some((kind, self.parts.get(&kind)?.fill(id, kind, ranges)?))
        };
        PoolUsage { pool: name.to_owned(), kinds: Kind::ALL.into_iter().filter_map(of_kind).collect() }
    }

    /// The name of the pool that contains a value.
    pub fn pool_of(&self, value: Value) -> Option<&str> {
        self.pool_containing(value).map(|id| self.name(id))
    }

    fn name(&self, id: PoolId) -> &str {
        &self.all[id.0].name
    }

    fn pool_containing(&self, value: Value) -> Option<PoolId> {
        let (kind, key) = value.locate();
        self.part_of(kind, key)
    }

    /// The pool in which the Service has an unexpired reservation of `value`.
    fn reserving_pool(&self, service: &ServiceKey, value: Value, now: Seconds) -> Option<PoolId> {
        let reserved = self.reserved.get(&value.locate())?;
        (reserved.owner == *service && !reserved.is_over(now)).then_some(reserved.pool)
    }

    fn part_of(&self, kind: Kind, key: Key) -> Option<PoolId> {
        self.parts.get(&kind)?.pool_of(key)
    }

    /// Recomputes whether the value is available for automatic allocation.
    fn refresh(&mut self, kind: Kind, key: Key, taken: bool) {
        let Some(id) = self.part_of(kind, key) else { return };
        let unavailable = taken
            || self.cooling[id.0].contains(kind, key)
            || self.reserved.contains_key(&(kind, key))
            || self.held.contains_key(&(kind, key));
        if let Some(parts) = self.parts.get_mut(&kind) {
            parts.set(key, unavailable);
        }
    }

    fn allows_fallback(&self, id: PoolId) -> bool {
        self.all[id.0].fallback == Fallback::Allowed
    }
}

/// The ranges that are open to automatic allocation, as intervals of keys with their free values.
trait Open {
    /// The intervals of the upper or the lower bands. Their ends are exclusive.
    fn open(&self, kind: Kind, upper: bool) -> Vec<(Key, Key, &crate::free::FreeSet)>;
}

impl Open for AddressLedger {
    fn open(&self, kind: Kind, upper: bool) -> Vec<(Key, Key, &crate::free::FreeSet)> {
        let family = if kind == Kind::V6 { Family::V6 } else { Family::V4 };
        self.stretches(family, upper).collect()
    }
}

impl Open for PortLedger {
    fn open(&self, _kind: Kind, upper: bool) -> Vec<(Key, Key, &crate::free::FreeSet)> {
        self.stretches(upper).collect()
    }
}

#[cfg(test)]
mod tests;
