//! ServicePools, which assign parts of the ranges to the Services that they select.
//!
//! A pool *withholds* a value from other Services while the value is:
//!
//! * allocated,
//! * reserved for a Service,
//! * *cooling down*: recently released, and still kept for the Service that had it, or
//! * *held*: chosen for a request whose Service is not stored yet.
//!
//! Where pools overlap, a value *belongs* to the first pool that *lists* it. That decides which pool hands out the value, counts it, and
//! can make it exclusive. The reservations and the cool-down of every pool that lists the value still apply.
//!
//! A [`Chooser`] chooses among the remaining values, but never allocates. Without any pool, it chooses from the whole ranges. No function
//! reads the clock: the caller always passes the time.
//!
//! | To | Use | Modules |
//! | --- | --- | --- |
//! | Read ServicePools and find their errors | [`Pools::new`], [`Pools::outside`] | `define`, `reservations`, `reserving`, `tied`, `coverage`, `overlap` |
//! | Record allocations, releases and holds | [`Pools::mark_allocated`], [`Pools::mark_released`] | `state`, `parts`, `cooling` |
//! | Choose the values of a Service | [`Chooser`] | `chooser`, `ports` |
//! | Check the values that a Service has or requests | [`Policy`] | `policy`, `members` |
//! | Find the reservations that cannot be honored | [`Policy::blocked_reservations`] | `blocked` |
//! | Make a Service wait for its pool | [`crate::admission`] | `required` |
//! | Describe an allocation for the log | [`Policy::describe`] | `describe`, `field`, `origin` |
//! | Count the free values of a pool or a range | [`Pools::availability`], [`Policy::shared`] | `availability`, `shared`, `level`, `users` |
//! | Say why a value is not free | [`Policy::why_unavailable`] | `unavailable` |

mod availability;
mod blocked;
mod chooser;
mod cooling;
mod coverage;
mod define;
mod describe;
mod field;
mod holder;
mod level;
mod load_balancer;
mod members;
mod origin;
mod overlap;
mod parts;
mod policy;
mod ports;
mod required;
mod reservations;
mod reserving;
mod segments;
mod shared;
mod state;
mod status;
mod tied;
mod unavailable;
mod users;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use service_api::crds::{Fallback, ServicePool};

use crate::plan::Allocations;
use crate::service_key::ServiceKey;
use crate::value::Key;
use cooling::Cooling;
pub(crate) use cooling::{PortUse, Release};
use define::Definition;
use members::SelectorIndex;
use parts::Parts;
use policy::Selection;
use reservations::{DeclaredReservation, Reserved};

pub use crate::bands::Band;
pub use crate::refusal::PoolRefusal;
pub use crate::value::{Kind, Seconds, Value};
pub use availability::{Availability, Withheld};
pub use blocked::BlockedReservation;
pub use chooser::{Chooser, Hints, Shortage};
pub use define::PoolFault;
pub use describe::{Allocated, Reason};
pub use field::{Field, FieldValue, fields_of, object_name};
pub use holder::taken_warning;
pub use level::Level;
pub use origin::{Origin, Scope};
pub use policy::{Membership, Policy, Violation, is_system_service, values_of};
pub use required::{REQUIRE_POOL, UnmetRequirement, required_pool};
pub(crate) use reservations::is_active;
pub use reservations::{UnusedCause, UnusedReservation};
pub use reserving::ListedReservation;
pub use state::SCRATCH_NAMESPACE_PREFIX;
pub(crate) use status::Unlisted;
pub use tied::have_same_rules;
pub(crate) use tied::{RESERVED_PORTS, TiedPort, node_ports_of};
pub use unavailable::Unavailable;
pub use users::PoolUsers;

/// The maximum number of other pools that a message names.
const MAX_NAMED_POOLS: usize = 3;

/// Identifies one pool of [`Pools`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PoolId(usize);

/// All pools, and the values that they withhold.
#[derive(Debug, Clone, Default)]
pub struct Pools {
    /// A [`PoolId`] is an index into this list. The next five fields are derived from it.
    definitions: Vec<Definition>,
    /// The pools in order of precedence. Those that only reserve come last.
    order: Vec<PoolId>,
    by_name: HashMap<String, PoolId>,
    selectors: SelectorIndex,
    selects_namespaces: bool,
    /// The kinds of value that an exclusive pool or a pool with a cool-down has.
    withheld_kinds: BTreeSet<Kind>,
    /// The entries of `definitions` whose pool was removed.
    vacant: Vec<PoolId>,
    faults: Vec<PoolFault>,
    /// Which pool each value belongs to, and whether it is available.
    parts: BTreeMap<Kind, Parts>,
    /// The *keeper* of each value: of the pools that list the value, the one with the longest cool-down. A value has no keeper if none of
    /// them has a cool-down.
    keepers: BTreeMap<Kind, Parts>,
    /// The released values, by the pool that they belong to and by their keeper.
    cooling: BTreeMap<(PoolId, PoolId), Cooling>,
    /// The released values that have lost their keeper. They are not withheld, but their cool-down continues if another pool takes them
    /// over. So the writes that rename or split a pool can come in any order.
    dormant: Cooling,
    /// The pools whose status omits releases of a kind, each with the time of the latest such release.
    unlisted: BTreeMap<(PoolId, Kind), Seconds>,
    /// For load balancer addresses, a pool of the addresses that no Service may have.
    exclusions: Option<PoolId>,
    /// While a ServicePool only reserves, a nameless pool of the values that are in no range of a pool. See [`reserving`].
    unpooled: Option<PoolId>,
    /// The reservations for each Service, in order of precedence, including reservations that are invalid or have expired.
    declared: HashMap<ServiceKey, Vec<DeclaredReservation>>,
    /// The reservations of each value, in order of precedence. The first that has not expired applies. The next two fields are indexes of
    /// this map.
    reserved: BTreeMap<(Kind, Key), Vec<Reserved>>,
    reserved_by_service: HashMap<ServiceKey, Vec<(Kind, Key)>>,
    reserved_by_expiry: BTreeSet<(Seconds, Kind, Key)>,
    /// The values that were chosen but are not stored yet, each with the time until which it is held back from other choices. The next
    /// field is an index of this map.
    holds: BTreeMap<(Kind, Key), Seconds>,
    holds_by_expiry: BTreeSet<(Seconds, Kind, Key)>,
}

impl Pools {
    /// The pools of these objects, with no value allocated yet. [`Self::faults`] lists their configuration errors. The valid parts of
    /// a faulty pool are still used.
    pub fn new<'a>(objects: impl IntoIterator<Item = &'a ServicePool>) -> Self {
        let mut pools = Self::default();
        let mut definitions: Vec<(Definition, &ServicePool)> = Vec::new();
        for object in objects {
            let (definition, faults) = Definition::parse(object);
            pools.faults.extend(faults);
            definitions.push((definition, object));
        }
        definitions.sort_by(|(a, _), (b, _)| a.rank().cmp(&b.rank()));
        for (definition, object) in definitions {
            if definition.purpose.only_reserves() {
                pools.track_unpooled_values();
                pools.insert_reserving_pool(object);
            } else {
                pools.push(definition, object);
            }
        }
        pools.find_keepers();
        pools
    }

    /// Adds a new pool with ranges without rebuilding the others. That is possible if nothing is recorded yet about its values, apart from
    /// their allocation, or about the Services of its reservations. Otherwise this returns false, and changes nothing.
    pub(crate) fn try_add(&mut self, object: &ServicePool, allocations: &Allocations) -> bool {
        let (definition, faults) = Definition::parse(object);
        let mut owners = (object.spec.reservations.iter())
            .map(|reservation| ServiceKey::new(&*reservation.namespace, &*reservation.name));
        let released = self.dormant.iter().map(|(kind, key, _)| (kind, key));
        if self.id_of(&definition.name).is_some()
            || definition.purpose.only_reserves()
            || self.unpooled.is_some()
            || definition.ranges.iter().any(|range| self.runs(range).next().is_some())
            || owners.any(|owner| self.declared.contains_key(&owner))
            || released.chain(self.holds.keys().copied()).any(|(kind, key)| definition.lists(kind, key))
        {
            return false;
        }
        let id = PoolId(self.definitions.len());
        let position = self.order.partition_point(|other| self.definition(*other).rank() < definition.rank());
        self.faults.extend(faults);
        self.push(definition, object);
        self.order[position..].rotate_right(1);
        self.add_keeper(id);
        let ports = allocations.ports.held().map(|(port, _)| Value::Port(port));
        for value in allocations.addresses.iter().map(Value::Address).chain(ports) {
            if self.lists(id, value) {
                self.sync_availability(value, allocations);
            }
        }
        true
    }

    /// Call this once all pools are added.
    pub(crate) fn find_keepers(&mut self) {
        let mut ids = self.order.clone();
        ids.sort_by_key(|id| Reverse(self.definition(*id).cool_down));
        for id in ids {
            self.add_keeper(id);
        }
    }

    /// If a pool has a cool-down, makes it the keeper of those of its values that have none yet.
    fn add_keeper(&mut self, id: PoolId) {
        let definition = &self.definitions[id.0];
        for range in definition.ranges.iter().filter(|_| definition.cool_down > 0) {
            self.keepers.entry(range.kind).or_default().add(id, range);
        }
    }

    /// Stores the definition of a pool with ranges, after all others.
    fn register(&mut self, definition: Definition) {
        let id = PoolId(self.definitions.len());
        self.order.push(id);
        self.by_name.entry(definition.name.clone()).or_insert(id);
        self.selectors.add(id, &definition.required_labels);
        self.selects_namespaces |= definition.selects_namespaces;
        if definition.exclusive || definition.cool_down > 0 {
            self.withheld_kinds.extend(definition.ranges.iter().map(|range| range.kind));
        }
        self.definitions.push(definition);
    }

    /// Adds a pool after all others. It gets only the values that no earlier pool has.
    fn push(&mut self, definition: Definition, object: &ServicePool) {
        let id = PoolId(self.definitions.len());
        for range in &definition.ranges {
            if let Some(other) = self.parts.entry(range.kind).or_default().add(id, range) {
                // `other` can be this same pool, which is not in `self.definitions` yet.
                let other = &self.definitions.get(other.0).unwrap_or(&definition).name;
                self.faults.push(PoolFault {
                    pool: definition.name.clone(),
                    kind: Some(range.kind),
                    text: format!(
                        "{} is entirely within ServicePool {other}, which takes precedence",
                        range.text
                    ),
                });
            }
        }
        self.register(definition);
        self.reserve(id, &object.spec.reservations);
        self.tie_ports(id, object);
    }

    /// Whether there is no pool.
    pub fn is_empty(&self) -> bool {
        self.definitions.is_empty()
    }

    /// The faults of single pools, and the conflicts between pools.
    pub fn faults(&self) -> &[PoolFault] {
        &self.faults
    }

    /// The names of all pools, in order of precedence.
    pub fn names(&self) -> impl Iterator<Item = (PoolId, &str)> {
        self.order.iter().map(|id| (*id, self.name(*id)))
    }

    /// Whether the pools limit which values of this kind a Service can get. `pool` is the pool that selects the Service, if any.
    ///
    /// They do if `pool` has values of this kind, or if any pool can withhold such values. A pool can withhold values if it is exclusive,
    /// has a cool-down or has reservations.
    pub(crate) fn restricts(&self, pool: Option<PoolId>, kind: Kind) -> bool {
        pool.is_some_and(|id| self.definition(id).has(kind))
            || self.withheld_kinds.contains(&kind)
            || keys_of_kind(&self.reserved, kind).next().is_some()
    }

    /// Whether any pool selects Services by the labels of their namespace.
    pub fn selects_namespaces(&self) -> bool {
        self.selects_namespaces
    }

    /// The name of the pool that contains a value.
    pub fn pool_of(&self, value: Value) -> Option<&str> {
        self.pool_containing(value).map(|id| self.name(id))
    }

    /// The names of the pools whose status depends on a value: the pool that it belongs to, the pool whose cool-down applies to it, and
    /// those that reserve it.
    pub fn accounting_for(&self, value: Value) -> impl Iterator<Item = &str> {
        let (kind, key) = value.kind_and_key();
        let keeper = self.pool_and_keeper(kind, key).map(|(_, keeper)| keeper);
        let reserving = self.reserved.get(&(kind, key)).into_iter().flatten().map(|reserved| reserved.pool);
        self.pool_at(kind, key).into_iter().chain(keeper).chain(reserving).map(|id| self.name(id))
    }

    fn pool_containing(&self, value: Value) -> Option<PoolId> {
        let (kind, key) = value.kind_and_key();
        self.pool_at(kind, key)
    }

    fn pool_at(&self, kind: Kind, key: Key) -> Option<PoolId> {
        self.named(self.parts.get(&kind)?.pool_of(key))
    }

    /// The pool of a part, unless it is the nameless pool of the values that are in no pool.
    fn named(&self, pool: Option<PoolId>) -> Option<PoolId> {
        pool.filter(|id| Some(*id) != self.unpooled)
    }

    /// The pools that have ranges, in order of precedence.
    fn ids(&self) -> impl Iterator<Item = PoolId> {
        self.order.iter().copied().take_while(|id| !self.definition(*id).purpose.only_reserves())
    }

    fn id_of(&self, name: &str) -> Option<PoolId> {
        self.by_name.get(name).copied()
    }

    fn definition(&self, id: PoolId) -> &Definition {
        &self.definitions[id.0]
    }

    pub(crate) fn name(&self, id: PoolId) -> &str {
        &self.definition(id).name
    }

    /// Whether these are load balancer pools, which alone have `exclusions`.
    fn is_for_load_balancers(&self) -> bool {
        self.exclusions.is_some()
    }

    /// The kind and the name of a pool. The names of load balancer pools already include their kind.
    fn title(&self, id: PoolId) -> String {
        let kind = if self.is_for_load_balancers() { "" } else { "ServicePool " };
        format!("{kind}{}", self.name(id))
    }

    /// Whether the spec of a pool has the value, even if the value belongs to another pool.
    fn lists(&self, id: PoolId, value: Value) -> bool {
        let (kind, key) = value.kind_and_key();
        self.definition(id).lists(kind, key)
    }

    /// The pool that a value belongs to, and the value's keeper.
    fn pool_and_keeper(&self, kind: Kind, key: Key) -> Option<(PoolId, PoolId)> {
        let keeper = self.keepers.get(&kind)?.pool_of(key)?;
        Some((self.pool_at(kind, key)?, keeper))
    }

    /// The released values among which this value would cool down.
    fn cooling_of(&self, kind: Kind, key: Key) -> Option<&Cooling> {
        self.cooling.get(&self.pool_and_keeper(kind, key)?)
    }

    /// The released values that belong to a pool.
    fn cooling_in(&self, id: PoolId) -> impl Iterator<Item = &Cooling> {
        self.cooling.range((id, PoolId(0))..=(id, PoolId(usize::MAX))).map(|(_, cooling)| cooling)
    }

    fn allows_fallback(&self, id: PoolId) -> bool {
        self.definition(id).fallback == Fallback::Allowed
    }
}

/// The entries of one kind in a map of values, in ascending order.
fn entries_of_kind<T>(map: &BTreeMap<(Kind, Key), T>, kind: Kind) -> impl Iterator<Item = (Key, &T)> {
    map.range((kind, 0)..=(kind, Key::MAX)).map(|((_, key), entry)| (*key, entry))
}

fn keys_of_kind<T>(map: &BTreeMap<(Kind, Key), T>, kind: Kind) -> impl Iterator<Item = Key> {
    entries_of_kind(map, kind).map(|(key, _)| key)
}

#[cfg(test)]
mod tests;
