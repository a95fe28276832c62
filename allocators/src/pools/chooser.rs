//! Chooses the values of one Service: its reservations first, then its previous values, its pool, and the shared ranges.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Service, ServicePort};
use rand::Rng;
use rand::seq::IteratorRandom as _;

use super::ports::{Fit, ServicePorts};
use super::{
    Key, Kind, Membership, Open, PoolId, PoolRefusal, Pools, Seconds, Share, Value, is_system_service,
};
use crate::error::AddressError;
use crate::ip::AddressLedger;
use crate::plan::Source;
use crate::port::{PortError, PortLedger};
use crate::prefix::Family;
use crate::service_key::ServiceKey;
use crate::{pick, spec};

/// Why a Service did not get a value from its reservation, its pool or the ranges.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shortage {
    /// The cause, with counts, for the user.
    pub message: String,
    /// Whether values are held for requests in flight, and so may become free shortly.
    pub pending: bool,
    /// The names of the pools that had no value to give.
    pub pools: Vec<String>,
}

/// What an admission webhook knows about a request and about other requests in flight.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Hints {
    /// Values that were chosen for this request before. They are chosen again where they still apply, even though they are held.
    pub preferred: Vec<Value>,
    /// Values outside the pools that are held for this Service's rejected update. They have leaked if the rejection did not reach
    /// the API server, so they are chosen after the free values, but before the avoided ones.
    pub rolled_back: Vec<Value>,
    /// Values that look free but that a slow request may hold. They are chosen last, after the lower band.
    pub avoided: Vec<Value>,
    /// Values that look free but that the API server has probably leaked. They are chosen only instead of rejecting the Service.
    pub leaked: Vec<Value>,
    /// Allocated values whose Service is not stored. They are freed if its request fails.
    pub unconfirmed: Vec<Value>,
    /// The Service will not be stored, and the API server may leak its values. They come from outside all pools if possible.
    pub disposable: bool,
}

impl Hints {
    /// Explains to the user why the API server may reject `value`, if it is one of the leaked values.
    pub fn leak_notice(&self, value: Value) -> Option<String> {
        self.leaked.contains(&value).then(|| {
            format!(
                "{value} may still be allocated to an update that conflicted with another write; \
                 kube-apiserver frees it within ten minutes, so retry later if this request fails"
            )
        })
    }
}

static NO_HINTS: Hints = Hints {
    preferred: Vec::new(),
    rolled_back: Vec::new(),
    avoided: Vec::new(),
    leaked: Vec::new(),
    unconfirmed: Vec::new(),
    disposable: false,
};

/// A [`Source`] that applies ServicePools.
#[derive(Debug)]
pub struct Chooser<'a, R> {
    pools: &'a Pools,
    service: ServiceKey,
    membership: Membership,
    ports: ServicePorts,
    share: Share,
    hints: &'a Hints,
    checks_requests: bool,
    now: Seconds,
    rng: &'a mut R,
    shortage: Option<Shortage>,
    failure: Option<String>,
}

/// One value to choose.
#[derive(Clone, Copy)]
enum Wanted<'a> {
    Address(&'a AddressLedger, Family),
    /// `target` is `None` for the health check; `except` is ascending.
    Port {
        ledger: &'a PortLedger,
        target: Option<&'a ServicePort>,
        except: &'a [u16],
    },
}

impl<'a> Wanted<'a> {
    fn kind(self) -> Kind {
        match self {
            Self::Address(_, family) => Kind::of(family),
            Self::Port { .. } => Kind::Port,
        }
    }

    fn ranges(self) -> &'a dyn Open {
        match self {
            Self::Address(ledger, _) => ledger,
            Self::Port { ledger, .. } => ledger,
        }
    }

    fn target(self) -> Option<&'a ServicePort> {
        match self {
            Self::Address(..) => None,
            Self::Port { target, .. } => target,
        }
    }

    fn except(self) -> &'a [u16] {
        match self {
            Self::Address(..) => &[],
            Self::Port { except, .. } => except,
        }
    }

    /// Whether the value is unallocated and open to automatic choice.
    fn is_free(self, value: Value) -> bool {
        match (self, value) {
            (Self::Address(ledger, _), Value::Address(ip)) => ledger.is_usable(ip) && !ledger.contains(ip),
            (Self::Port { ledger, except, .. }, Value::Port(port)) => {
                ledger.is_dynamic(port) && !ledger.contains(port) && except.binary_search(&port).is_err()
            }
            _ => false,
        }
    }

    /// Whether `service` can have a value that is kept for it; `None` if the value is out of range or already in the plan.
    fn is_available(self, value: Value, service: &ServiceKey) -> Option<bool> {
        match (self, value) {
            (Self::Address(ledger, _), Value::Address(ip)) => {
                ledger.is_usable(ip).then(|| !ledger.contains(ip))
            }
            (Self::Port { ledger, except, .. }, Value::Port(port)) => {
                let applies = ledger.check_range(port.into()).is_ok() && except.binary_search(&port).is_err();
                applies.then(|| ledger.holders(port).iter().all(|holder| holder.owner == *service))
            }
            _ => None,
        }
    }
}

/// A value that is reserved for the Service, and that the plan does not have yet.
struct Candidate {
    value: Value,
    pool: PoolId,
    fit: Fit,
    /// Whether the Service has it now, and loses it unless another of its ports takes it.
    is_stored: bool,
    is_available: bool,
}

impl<'a, R: Rng> Chooser<'a, R> {
    /// Chooses for `service`, whose namespace has the labels `namespace`.
    pub fn new(
        pools: &'a Pools,
        service: &Service,
        namespace: &BTreeMap<String, String>,
        now: Seconds,
        rng: &'a mut R,
    ) -> Self {
        let membership = pools.membership_of(service, namespace);
        Self { ports: ServicePorts::of(service), ..Self::of(pools, spec::key(service), membership, now, rng) }
    }

    pub(super) fn of(
        pools: &'a Pools,
        service: ServiceKey,
        membership: Membership,
        now: Seconds,
        rng: &'a mut R,
    ) -> Self {
        Self {
            pools,
            service,
            membership,
            ports: ServicePorts::default(),
            share: Share::WHOLE,
            hints: &NO_HINTS,
            checks_requests: true,
            now,
            rng,
            shortage: None,
            failure: None,
        }
    }

    /// Chooses for an update of `old`, if there is one.
    #[must_use]
    pub fn replacing(self, old: Option<&Service>) -> Self {
        Self { ports: self.ports.replacing(old), ..self }
    }

    /// Chooses only from one share of the free values.
    #[must_use]
    pub fn within(self, share: Share) -> Self {
        Self { share, ..self }
    }

    /// Takes requests in flight into account.
    #[must_use]
    pub fn with_hints(self, hints: &'a Hints) -> Self {
        Self { hints, ..self }
    }

    /// Leaves the checking of requested values to the caller; see [`Source::checks_requests`].
    #[must_use]
    pub fn trusting_requests(self) -> Self {
        Self { checks_requests: false, ..self }
    }

    /// The Service's pools.
    pub fn membership(&self) -> Membership {
        self.membership
    }

    /// Why a choice fell back or failed, if one did.
    pub fn shortage(&self) -> Option<&Shortage> {
        self.shortage.as_ref()
    }

    fn choose(&mut self, wanted: Wanted<'_>) -> Result<Option<Value>, PoolRefusal> {
        let (pools, pool) = (self.pools, self.membership.pool(wanted.kind()));
        // The values to skip: first with the avoided ones, then without.
        let Hints { preferred, rolled_back, avoided, leaked, .. } = self.hints;
        let skipped = [skipped(wanted, avoided.iter().chain(leaked)), skipped(wanted, leaked.iter())];
        if self.hints.disposable {
            let mut attempts = [false, true].into_iter();
            return Ok(attempts.find_map(|in_pools| self.shared(wanted, &skipped[0], |_| in_pools)));
        }
        if let Some(value) = self.reserved(wanted)? {
            return Ok(Some(value));
        }
        if let Some(id) = pool {
            let chosen = self
                .previous(wanted, id, Fit::Position)
                .or_else(|| self.first_suitable(preferred, wanted, |of| of == Some(id)))
                .or_else(|| {
                    let mut attempts = skipped.iter();
                    attempts.find_map(|skip| {
                        self.unused(wanted, id, skip).or_else(|| self.expired(wanted, id, skip))
                    })
                })
                .or_else(|| self.vacated(wanted, id))
                .or_else(|| self.previous(wanted, id, Fit::Unrelated));
            if chosen.is_some() {
                return Ok(chosen);
            }
            let shortage = self.exhausted(wanted, id);
            if !pools.allows_fallback(id) && !is_system_service(&self.service) {
                if let Some(value) = self.leaked(wanted, |of| of == Some(id)) {
                    self.note(shortage);
                    return Ok(Some(value));
                }
                self.fail(Shortage {
                    message: format!("{}; the pool forbids fallback", shortage.message),
                    ..shortage
                });
                return Err(PoolRefusal::Full { pool: pools.all[id.0].name.clone() });
            }
            self.note(shortage);
        }
        let is_open = |id: PoolId| Some(id) != pool && !pools.all[id.0].exclusive;
        let chosen = self.first_suitable(preferred, wanted, |of| of.is_none_or(is_open)).or_else(|| {
            skipped.iter().find_map(|skip| {
                let mut open = pools.names().map(|(id, _)| id).filter(|id| is_open(*id));
                self.shared(wanted, skip, is_open)
                    .or_else(|| open.find_map(|id| self.expired(wanted, id, skip)))
                    .or_else(|| self.first_suitable(rolled_back, wanted, |of| of.is_none_or(is_open)))
            })
        });
        let chosen = chosen.or_else(|| self.leaked(wanted, |of| of == pool || of.is_none_or(is_open)));
        if chosen.is_none() {
            self.ranges_exhausted(wanted);
        }
        Ok(chosen)
    }

    fn note(&mut self, mut shortage: Shortage) {
        if let Some(earlier) = self.shortage.take() {
            shortage.pending |= earlier.pending;
            shortage.pools.extend(earlier.pools);
            shortage.pools.dedup();
        }
        self.shortage = Some(shortage);
    }

    fn fail(&mut self, shortage: Shortage) {
        self.failure = Some(shortage.message.clone());
        self.note(shortage);
    }

    fn permits(&self, value: Value) -> bool {
        self.pools.check(&self.service, Some(self.membership), value, self.now).is_ok()
    }

    /// A value reserved for the Service. If it is in use, the Service is rejected rather than given another.
    fn reserved(&mut self, wanted: Wanted<'_>) -> Result<Option<Value>, PoolRefusal> {
        let Some(own) = self.pools.reserved_for.get(&self.service) else { return Ok(None) };
        let (available, in_use): (Vec<_>, Vec<_>) = own
            .iter()
            .filter_map(|(kind, key)| self.candidate(wanted, Value::at(*kind, *key)?))
            .partition(|candidate| candidate.is_available);

        // Two protocols share a node port, unless the Service would then lose another reserved one.
        let waiting = self.ports.waiting(wanted.target());
        if available.iter().filter(|candidate| candidate.is_stored).count() <= waiting
            && let Some(value) = self.reserved_for_other_protocol(wanted)
        {
            return Ok(Some(value));
        }
        // A reservation is left for the port that it suits only if enough ports remain to take all reservations.
        let is_left = |candidate: &Candidate| {
            let takers =
                if candidate.is_stored { waiting } else { self.ports.waiting_numbers(wanted.target()) };
            candidate.fit == Fit::OtherPort && available.len() <= takers
        };
        let best = available
            .iter()
            .filter(|candidate| !is_left(candidate))
            .min_by_key(|candidate| (candidate.fit == Fit::OtherPort, !candidate.is_stored, candidate.fit));
        let blocked = in_use.iter().find(|candidate| candidate.fit != Fit::OtherPort);
        match (best, blocked) {
            (None, Some(blocked)) if !is_system_service(&self.service) => Err(self.reject(blocked)),
            _ => Ok(best.map(|candidate| candidate.value)),
        }
    }

    /// The pool in which the Service has an unexpired reservation of `value`.
    fn reserving_pool(&self, value: Value) -> Option<PoolId> {
        self.pools.reserving_pool(&self.service, value, self.now)
    }

    fn candidate(&self, wanted: Wanted<'_>, value: Value) -> Option<Candidate> {
        let (kind, key) = value.locate();
        let pool = self.reserving_pool(value).filter(|_| kind == wanted.kind())?;
        let is_available = wanted.is_available(value, &self.service)?;
        let stored = match value {
            Value::Port(port) if self.ports.changes_purpose(wanted.target(), port) => return None,
            Value::Port(port) => self.ports.fit_of_stored(wanted.target(), port),
            Value::Address(_) => None,
        };
        let released = self.pools.cooling[pool.0]
            .get(kind, key)
            .filter(|freed| freed.owner.as_ref() == Some(&self.service))
            .map(|freed| self.ports.fit_of_released(wanted.target(), &freed.usage));
        let fit = stored.or(released).unwrap_or(Fit::Position);
        Some(Candidate { value, pool, fit, is_stored: stored.is_some(), is_available })
    }

    /// The reserved node port of a port with the same number. A create gives it to both protocols, so an update must too.
    fn reserved_for_other_protocol(&self, wanted: Wanted<'_>) -> Option<Value> {
        let Wanted::Port { ledger, target, .. } = wanted else { return None };
        let including_planned = Wanted::Port { ledger, target, except: &[] };
        self.ports.shareable(target?).map(Value::Port).find(|value| {
            self.candidate(including_planned, *value).is_some_and(|candidate| candidate.is_available)
        })
    }

    /// Rejects the Service because something else holds its reserved value.
    fn reject(&mut self, candidate: &Candidate) -> PoolRefusal {
        let (value, pool) = (candidate.value, self.pools.all[candidate.pool.0].name.clone());
        let refusal = PoolRefusal::Reserved { value, owner: self.service.clone(), pool: pool.clone() };
        let resource = if value.kind() == Kind::Port { "nodeport" } else { "ipaddress" };
        let advice = self.hints.leak_notice(value).unwrap_or_else(|| {
            format!("release it (see `kubectl get {resource} {value}`) or remove the reservation")
        });
        let message = format!("{refusal}, but is still allocated; {advice}");
        self.fail(Shortage { message, pending: false, pools: vec![pool] });
        refusal
    }

    /// An unreserved node port of the pool whose port this update removes. With it, a Service can replace a port in a full pool.
    fn vacated(&self, wanted: Wanted<'_>, id: PoolId) -> Option<Value> {
        let found = self.ports.stored().find(|&port| {
            wanted.is_available(Value::Port(port), &self.service) == Some(true)
                && self.pools.part_of(Kind::Port, port.into()) == Some(id)
                && !self.ports.changes_purpose(wanted.target(), port)
                && self.reserving_pool(Value::Port(port)).is_none()
                && self.permits(Value::Port(port))
        });
        found.map(Value::Port)
    }

    /// The best value that a Service of this name released, if it fits at least as well as `worst`.
    fn previous(&self, wanted: Wanted<'_>, id: PoolId, worst: Fit) -> Option<Value> {
        let (kind, cooling) = (wanted.kind(), &self.pools.cooling[id.0]);
        let candidates = cooling.of(&self.service, kind).filter_map(|key| {
            let (value, freed) = (Value::at(kind, key)?, cooling.get(kind, key)?);
            // During the cool-down, a hold can only be this Service's own.
            let over = freed.at.saturating_add(self.pools.all[id.0].cool_down) <= self.now;
            let held = over && self.pools.held.contains_key(&(kind, key));
            let usable = !held
                && !self.hints.leaked.contains(&value)
                && wanted.is_available(value, &self.service)?
                && self.permits(value);
            usable.then(|| {
                (
                    self.ports.fit_of_released(wanted.target(), &freed.usage),
                    Reverse(freed.at),
                    freed.position,
                    value,
                )
            })
        });
        candidates.min().filter(|(fit, ..)| *fit <= worst).map(|(.., value)| value)
    }

    /// The first of its earlier `values` that the Service may still have, and whose pool is `in_scope`.
    fn first_suitable(
        &self,
        values: &[Value],
        wanted: Wanted<'_>,
        in_scope: impl Fn(Option<PoolId>) -> bool,
    ) -> Option<Value> {
        values.iter().copied().find(|value| self.suits(wanted, *value, &in_scope))
    }

    /// The last resort: a value that the API server may have freed by now, or may not have leaked after all.
    fn leaked(&mut self, wanted: Wanted<'_>, in_scope: impl Fn(Option<PoolId>) -> bool) -> Option<Value> {
        let mut candidates = self.hints.leaked.clone();
        candidates.retain(|value| {
            self.suits(wanted, *value, &in_scope) && !self.pools.held.contains_key(&value.locate())
        });
        candidates.into_iter().choose(self.rng)
    }

    fn suits(&self, wanted: Wanted<'_>, value: Value, in_scope: impl Fn(Option<PoolId>) -> bool) -> bool {
        let (kind, key) = value.locate();
        kind == wanted.kind()
            && in_scope(self.pools.part_of(kind, key))
            && wanted.is_free(value)
            && self.permits(value)
    }

    fn unused(&mut self, wanted: Wanted<'_>, id: PoolId, skip: &[Key]) -> Option<Value> {
        let kind = wanted.kind();
        let parts = self.pools.parts.get(&kind)?;
        let mut open = wanted.ranges().open(kind, true);
        open.extend(wanted.ranges().open(kind, false));
        [true, false].into_iter().find_map(|upper| {
            Value::at(kind, pick::uniform(&parts.own(id, &open, upper, self.share), skip, self.rng)?)
        })
    }

    /// The value whose cool-down ended first, or else one whose reservation has expired.
    fn expired(&self, wanted: Wanted<'_>, id: PoolId, skip: &[Key]) -> Option<Value> {
        let kind = wanted.kind();
        let parts = self.pools.parts.get(&kind)?;
        let cooled = self.pools.cooling[id.0].cooled(kind, self.now).map(|(_, key)| key);
        let ended = self.pools.reserved_until.iter().take_while(|(until, ..)| *until <= self.now);
        let ended = ended.filter(|(_, of, key)| *of == kind && parts.pool_of(*key) == Some(id));
        cooled
            .chain(ended.map(|(.., key)| *key))
            .filter(|key| parts.is_in_share(*key, self.share) && !self.pools.held.contains_key(&(kind, *key)))
            .filter(|key| skip.binary_search(key).is_err())
            .filter_map(|key| Value::at(kind, key))
            .find(|value| wanted.is_free(*value) && self.permits(*value))
    }

    /// A value that is in no pool, or in an open one.
    fn shared(
        &mut self,
        wanted: Wanted<'_>,
        skip: &[Key],
        is_open: impl Fn(PoolId) -> bool + Copy,
    ) -> Option<Value> {
        let (kind, none) = (wanted.kind(), super::Parts::default());
        let parts = self.pools.parts.get(&kind).unwrap_or(&none);
        let mut except: Vec<Key> = skip.iter().copied().chain(keys(&self.pools.held, kind)).collect();
        except.sort_unstable();
        [true, false].into_iter().find_map(|upper| {
            let open = wanted.ranges().open(kind, upper);
            Value::at(kind, pick::uniform(&parts.others(&open, is_open, self.share), &except, self.rng)?)
        })
    }

    /// Accounts for every value of a pool that has none to give.
    fn exhausted(&self, wanted: Wanted<'_>, id: PoolId) -> Shortage {
        let (pools, kind) = (self.pools, wanted.kind());
        let (name, noun) = (&pools.all[id.0].name, kind.noun());
        let fill = pools.parts.get(&kind).and_then(|parts| parts.fill(id, kind, wanted.ranges()));
        let [lower, upper] = fill.unwrap_or_default();
        let (used, free) = (lower.0 + upper.0, lower.1.saturating_add(upper.1));
        if used == 0 && free == 0 {
            return Shortage {
                message: format!("ServicePool {name} has no usable {noun} (see its Ready condition)"),
                pending: false,
                pools: Vec::new(),
            };
        }
        let mut counted = std::collections::BTreeSet::new();
        let mut count = |keys: &mut dyn Iterator<Item = Key>| {
            let own = keys
                .filter(|key| pools.part_of(kind, *key) == Some(id))
                .filter_map(|key| Value::at(kind, key));
            own.filter(|value| wanted.is_free(*value) && counted.insert(*value)).count() as u64
        };
        let reserved = count(&mut keys(&pools.reserved, kind));
        let cooling = count(
            &mut pools.cooling[id.0]
                .last(self.now, usize::MAX)
                .filter(|(of, ..)| *of == kind)
                .map(|(_, key, _)| key),
        );
        let pending = count(&mut keys(&pools.held, kind));
        let leaked = self.hints.leaked.iter().filter(|value| value.kind() == kind);
        let leaked = count(&mut leaked.map(|value| value.locate().1));
        let mut counts = vec![format!("{used} used, {reserved} reserved, {cooling} cooling down")];
        for (count, what) in [
            (pending, "held for other requests"),
            (leaked, "probably leaked by the API server"),
            (
                free.saturating_sub(reserved + cooling + pending + leaked),
                "needed by other ports of this Service",
            ),
        ] {
            counts.extend((count > 0).then(|| format!("{count} {what}")));
        }
        let total = used.saturating_add(free);
        let is_own =
            |value: &Value| value.kind() == kind && pools.part_of(kind, value.locate().1) == Some(id);
        Shortage {
            message: format!(
                "ServicePool {name} has no free {noun} ({total} in total: {})",
                counts.join(", ")
            ),
            pending: pending > 0 || self.hints.unconfirmed.iter().any(is_own),
            pools: vec![name.clone()],
        }
    }

    /// Explains ranges that have unallocated values but none for this Service. The planner describes ranges that are simply full.
    fn ranges_exhausted(&mut self, wanted: Wanted<'_>) {
        let kind = wanted.kind();
        let open = [true, false].into_iter().flat_map(|upper| wanted.ranges().open(kind, upper));
        let (used, free) = open.fold((0, 0_u64), |(used, free), (.., set)| {
            (used + set.taken(), free.saturating_add(set.free()))
        });
        if free > 0 {
            let message = format!(
                "range is full: {used} {} are used, and {free} are reserved, cooling down, in exclusive ServicePools or being allocated",
                kind.noun()
            );
            let pending = keys(&self.pools.held, kind).next().is_some();
            self.fail(Shortage { message, pending, pools: Vec::new() });
        }
    }

    fn is_unrestricted(&self) -> bool {
        let Hints { preferred, avoided, leaked, .. } = self.hints;
        self.pools.is_empty()
            && self.pools.held.is_empty()
            && preferred.is_empty()
            && avoided.is_empty()
            && leaked.is_empty()
    }
}

/// The ports that the plan has already, and those of `avoided` that are of the wanted kind, in ascending order.
fn skipped<'a>(wanted: Wanted<'_>, avoided: impl Iterator<Item = &'a Value>) -> Vec<Key> {
    let avoided = avoided.filter(|value| value.kind() == wanted.kind()).map(|value| value.locate().1);
    let mut keys: Vec<Key> = wanted.except().iter().map(|port| Key::from(*port)).chain(avoided).collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}

fn keys<T>(map: &BTreeMap<(Kind, Key), T>, kind: Kind) -> impl Iterator<Item = Key> {
    map.range((kind, 0)..=(kind, Key::MAX)).map(|((_, key), _)| *key)
}

impl<R: Rng> Source for Chooser<'_, R> {
    fn choose_address(&mut self, ledger: &AddressLedger, family: Family) -> Result<IpAddr, AddressError> {
        if self.is_unrestricted() {
            return ledger.choose(family, self.rng);
        }
        match self.choose(Wanted::Address(ledger, family))? {
            Some(Value::Address(address)) => Ok(address),
            _ => Err(AddressError::Full),
        }
    }

    fn choose_port(&mut self, ledger: &PortLedger, except: &[u16]) -> Result<u16, PortError> {
        self.choose_port_for(None, ledger, except)
    }

    fn choose_port_for(
        &mut self,
        target: Option<&ServicePort>,
        ledger: &PortLedger,
        except: &[u16],
    ) -> Result<u16, PortError> {
        if self.is_unrestricted() {
            return ledger.choose(except, self.rng);
        }
        match self.choose(Wanted::Port { ledger, target, except })? {
            Some(Value::Port(port)) => {
                // Only reservations depend on the earlier choices, and recording one scans all ports.
                if self.pools.reserved_for.contains_key(&self.service) {
                    self.ports.assign(target, port);
                }
                Ok(port)
            }
            _ => Err(PortError::Full),
        }
    }

    fn failure(&self) -> Option<String> {
        self.failure.clone()
    }

    fn checks_requests(&self) -> bool {
        self.checks_requests
    }

    fn admit_address(&self, address: IpAddr) -> Result<(), AddressError> {
        Ok(self.pools.admit(&self.service, self.membership, Value::Address(address), self.now)?)
    }

    fn admit_port(&self, port: u16) -> Result<(), PortError> {
        Ok(self.pools.admit(&self.service, self.membership, Value::Port(port), self.now)?)
    }
}
