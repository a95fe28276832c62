//! Reads the reservations of a pool, and warns about reservations that a Service does not use or may use for the wrong port.
//!
//! A *reservation* sets aside one value for one Service.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::jiff::Timestamp;
use service_api::crds::{Purpose, Reservation};
use service_api::names::dns_label;
use service_api::service::{needs_health_check, ports, spec_of};

use super::cooling::PortUse;
use super::coverage::unusable_reservation_message;
use super::ports::assigned_node_port;
use super::tied::{RESERVED_PORTS, TiedPort, describe_mismatch, node_ports_of};
use super::{Key, Kind, Policy, PoolFault, PoolId, Pools, Seconds, Value, values_of};
use crate::service_key::ServiceKey;
use crate::spec;

/// A valid reservation.
#[derive(Debug, Clone)]
pub(super) struct Reserved {
    pub(super) pool: PoolId,
    pub(super) owner: ServiceKey,
    pub(super) until: Option<Seconds>,
    pub(super) port: Option<TiedPort>,
}

impl Reserved {
    pub(super) fn has_expired(&self, now: Seconds) -> bool {
        self.until.is_some_and(|until| until <= now)
    }
}

/// A reservation as its pool declares it. It is kept even if it is invalid or has expired, so that it can be reported.
#[derive(Debug, Clone)]
pub(super) struct DeclaredReservation {
    pub(super) pool: PoolId,
    reservation: Reservation,
    /// The reserved value, or the message that explains why the reservation is invalid.
    value: Result<Value, String>,
}

/// Reports that a Service does not have a value that is reserved for it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnusedReservation {
    /// Why the Service does not have the value.
    pub cause: UnusedCause,
    /// The name of the pool that has the reservation.
    pub pool: String,
    /// The reserved value, unless it is malformed.
    pub value: Option<Value>,
    /// The pool, the value and the cause, for the user.
    pub message: String,
}

/// The cause of an [`UnusedReservation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum UnusedCause {
    /// The reservation is malformed, outside its pool, or a duplicate.
    Invalid,
    /// The reservation's `until` has passed.
    Expired,
    /// The value is excluded, or outside the usable ranges.
    OutOfRange,
    /// The reservation applies, but the Service requested or kept another value.
    OtherValue,
    /// The Service has node ports, but none of the ports that its reservations are tied to. One report covers all of its ties.
    UnmatchedTies,
}

/// The value that a reservation names, or `None` unless the reservation has exactly one valid address or node port.
pub(super) fn value_of(reservation: &Reservation) -> Option<Value> {
    match (&reservation.address, reservation.node_port) {
        (Some(text), None) => spec::address(text).map(Value::Address),
        (None, Some(port)) => assigned_node_port(Some(port)).map(Value::Port),
        _ => None,
    }
}

pub(super) fn owner_of(reservation: &Reservation) -> ServiceKey {
    ServiceKey::new(&*reservation.namespace, &*reservation.name)
}

/// Whether a reservation has not expired at `now`.
pub(crate) fn is_active(reservation: &Reservation, now: Seconds) -> bool {
    reservation.until.as_ref().is_none_or(|until| until.0.as_second() > now)
}

impl Pools {
    /// Whether any value is reserved for the Service.
    pub fn has_reservations(&self, service: &ServiceKey) -> bool {
        self.reserved_by_service.contains_key(service)
    }

    /// The names of the pools that declare a reservation for the Service. A name can appear more than once.
    pub fn reserving_for(&self, service: &ServiceKey) -> impl Iterator<Item = &str> {
        self.declared.get(service).into_iter().flatten().map(|declared| self.name(declared.pool))
    }

    /// The name of the first pool that reserves a value of this kind for the Service at `now`.
    pub fn first_reserving(&self, service: &ServiceKey, kind: Kind, now: Seconds) -> Option<&str> {
        let mut values = self.reserved_values(service).filter(|value| value.kind() == kind);
        values.find_map(|value| self.reserving_pool(service, value, now)).map(|id| self.name(id))
    }

    /// The values that a pool reserves for the Service at `now`, apart from those of an earlier reservation for another Service.
    pub(super) fn reserved_in(
        &self,
        id: PoolId,
        service: &ServiceKey,
        now: Seconds,
    ) -> impl Iterator<Item = Value> {
        let all = self.declared.get(service).into_iter().flatten();
        all.filter(move |declared| declared.pool == id && is_active(&declared.reservation, now))
            .filter_map(|declared| declared.value.as_ref().ok().copied())
            .filter(move |value| self.reserving_pool(service, *value, now).is_some())
    }

    /// The Service that the value is reserved for.
    pub fn reserved_for(&self, value: Value) -> Option<&ServiceKey> {
        self.reserved.get(&value.kind_and_key())?.first().map(|reserved| &reserved.owner)
    }

    /// Describes the reservation of a value at `now`, as in `reserved for Service shop/till (port https)`. The pool is named if the value
    /// belongs to another pool.
    pub fn describe_reservation(&self, value: Value, now: Seconds) -> Option<String> {
        let Reserved { pool, owner, until, .. } = self.active_reservation(value, now)?;
        let until = until.and_then(|second| Timestamp::from_second(second).ok());
        let details = [
            self.tied_port(value, now).map(|port| format!(" ({port})")),
            (self.pool_containing(value) != Some(*pool)).then(|| format!(" by {}", self.title(*pool))),
            until.map(|until| format!(" until {until}")),
        ];
        Some(format!("reserved for Service {owner}{}", details.map(Option::unwrap_or_default).concat()))
    }

    /// The values that are reserved for a Service, in the order in which the pools list them.
    pub(super) fn reserved_values(&self, service: &ServiceKey) -> impl Iterator<Item = Value> + use<'_> {
        let keys = self.reserved_by_service.get(service).into_iter().flatten();
        keys.filter_map(|(kind, key)| Value::from_key(*kind, *key))
    }

    /// The first reservation of a value that has not expired at `now`.
    pub(super) fn active_reservation(&self, value: Value, now: Seconds) -> Option<&Reserved> {
        self.reserved.get(&value.kind_and_key())?.iter().find(|reserved| !reserved.has_expired(now))
    }

    /// The pool in which the Service has a reservation of `value` that applies at `now`.
    ///
    /// Only the first reservation applies, with one exception. Services can share a load balancer address, so an export reserves it for each
    /// of them.
    pub(crate) fn reserving_pool(&self, service: &ServiceKey, value: Value, now: Seconds) -> Option<PoolId> {
        let first = self.active_reservation(value, now)?;
        if first.owner == *service {
            return Some(first.pool);
        }
        let all = self.reserved.get(&value.kind_and_key()).filter(|_| self.is_for_load_balancers())?;
        let export_for = |owner: &ServiceKey| {
            let mut own =
                all.iter().filter(|reserved| reserved.owner == *owner).map(|reserved| reserved.pool);
            own.find(|pool| self.definition(*pool).purpose == Purpose::Export)
        };
        export_for(&first.owner).and_then(|_| export_for(service))
    }

    /// Adds the reservations of a pool. Each invalid reservation is reported in `faults`.
    pub(super) fn reserve(&mut self, id: PoolId, reservations: &[Reservation]) {
        for reservation in reservations {
            let owner = owner_of(reservation);
            let until = reservation.until.as_ref().map(|time| time.0.as_second());
            let value = self.validate(id, &owner, reservation);
            match &value {
                Ok(value) => self
                    .add_reservation(*value, Reserved { pool: id, owner: owner.clone(), until, port: None }),
                Err(text) => {
                    let kind = value_of(reservation).map(Value::kind);
                    self.faults.push(PoolFault { pool: self.name(id).to_owned(), kind, text: text.clone() });
                }
            }
            let mut declared = self.declared.remove(&owner).unwrap_or_default();
            let position = declared.partition_point(|other| !self.yields_to(other.pool, id));
            declared
                .insert(position, DeclaredReservation { pool: id, reservation: reservation.clone(), value });
            self.declared.insert(owner, declared);
        }
        for owner in reservations.iter().map(owner_of).collect::<BTreeSet<_>>() {
            self.index_reservations_for(owner);
        }
    }

    /// Adds a reservation to those of its value. If an earlier one is for another Service, the new one applies only once that has expired.
    /// In a pool with ranges, that is a fault.
    fn add_reservation(&mut self, value: Value, new: Reserved) {
        let (kind, key) = value.kind_and_key();
        let all = self.reserved.get(&(kind, key)).map_or_default(Vec::as_slice);
        let position = all.partition_point(|other| !self.yields_to(other.pool, new.pool));
        if !self.definition(new.pool).purpose.only_reserves()
            && let Some(first) = all.iter().find(|other| other.owner != new.owner)
        {
            let text = self.describe_conflict(value, first, new.pool, &new.owner, first.owner.namespace());
            self.faults.push(PoolFault { pool: self.name(new.pool).to_owned(), kind: Some(kind), text });
        }
        self.reserved_by_expiry.extend(new.until.map(|until| (until, kind, key)));
        self.reserved.entry((kind, key)).or_default().insert(position, new);
        self.update_availability(kind, key, false);
    }

    /// Says that the reservation `first` has a value that `pool` reserves for `owner`. The reader can see the namespace `visible`.
    fn describe_conflict(
        &self,
        value: Value,
        first: &Reserved,
        pool: PoolId,
        owner: &ServiceKey,
        visible: &str,
    ) -> String {
        let by = if first.pool == pool {
            String::new()
        } else {
            format!(" by the pool {}", self.name(first.pool))
        };
        format!("{value} is reserved for {}{by} as well as for {owner}", first.owner.seen_from(visible))
    }

    /// Removes some reservations of a value. They stay in `declared`, so that expired ones can still be reported.
    pub(super) fn remove_reservations(
        &mut self,
        (kind, key): (Kind, Key),
        is_removed: impl Fn(&Reserved) -> bool,
    ) {
        let all = self.reserved.remove(&(kind, key)).into_iter().flatten();
        let (removed, remaining): (Vec<_>, Vec<_>) = all.partition(is_removed);
        for until in removed.iter().filter_map(|reserved| reserved.until) {
            if remaining.iter().all(|other| other.until != Some(until)) {
                self.reserved_by_expiry.remove(&(until, kind, key));
            }
        }
        self.reserved.extend((!remaining.is_empty()).then_some(((kind, key), remaining)));
        for Reserved { owner, .. } in removed {
            self.index_reservations_for(owner);
        }
    }

    /// Brings the entry of a Service in `reserved_by_service` up to date.
    fn index_reservations_for(&mut self, owner: ServiceKey) {
        let mut seen = BTreeSet::new();
        let values = self.declared.get(&owner).into_iter().flatten().filter_map(|declared| {
            let key = declared.value.as_ref().ok()?.kind_and_key();
            let mut all = self.reserved.get(&key)?.iter();
            (all.any(|reserved| reserved.pool == declared.pool && reserved.owner == owner)
                && seen.insert(key))
            .then_some(key)
        });
        let values: Vec<_> = values.collect();
        if values.is_empty() {
            self.reserved_by_service.remove(&owner);
        } else {
            self.reserved_by_service.insert(owner, values);
        }
    }

    /// The value of a reservation, or the message that explains why the reservation is invalid.
    fn validate(&self, id: PoolId, owner: &ServiceKey, reservation: &Reservation) -> Result<Value, String> {
        let invalid = |field: &str| format!("the reservation for Service {owner} has an invalid {field}");
        if [owner.namespace(), owner.name()].iter().any(|part| !dns_label(part).is_empty()) {
            return Err(invalid("namespace or name"));
        }
        let value = value_of(reservation).ok_or_else(|| invalid("address or node port"))?;
        if !self.may_reserve(id, value) {
            return Err(format!("the reservation of {value} for Service {owner} is outside of the pool"));
        }
        Ok(value)
    }

    /// Whether a pool may reserve the value. A pool with ranges must list it.
    pub(super) fn may_reserve(&self, id: PoolId, value: Value) -> bool {
        (self.definition(id).purpose.only_reserves() || self.lists(id, value))
            && !self.exclusions.is_some_and(|exclusions| self.lists(exclusions, value))
    }
}

impl Policy<'_> {
    /// Reports the reservations that a Service does not use. Call it after the Service's values have been chosen. If a reservation is
    /// valid, unexpired and in range, it is reported only when the Service has an unreserved value of the same kind instead. A tied one
    /// is reported when its port has another node port, or when another port has the value. See also [`Self::unmatched_ties`].
    ///
    /// For an update, `old` is the stored Service. Nothing is reported if the spec is unchanged, and the cause
    /// [`UnusedCause::OtherValue`] is reported only if the Service's values have changed.
    pub fn unused_reservations(&self, service: &Service, old: Option<&Service>) -> Vec<UnusedReservation> {
        let owner = ServiceKey::of(service);
        let Some(declared) = self.pools.declared.get(&owner) else { return Vec::new() };
        let values = values_of(service);
        let needs_none = values.is_empty() && crate::missing_values(spec_of(service)).is_empty();
        if needs_none || old.is_some_and(|old| old.spec == service.spec) {
            return Vec::new();
        }
        let keeps_values = old.is_some_and(|old| values_of(old) == values);
        let is_used = |value| match self.pools.tied_port(value, self.now) {
            Some(tied) => node_ports_of(service).any(|(port, held)| held == value && tied.matches(port)),
            None => values.contains(&value),
        };
        declared
            .iter()
            .filter(|declared| !value_of(&declared.reservation).is_some_and(is_used))
            .filter_map(|declared| self.explain_unused(declared, service))
            .filter(|unused| unused.cause != UnusedCause::OtherValue || !keeps_values)
            .chain(self.unmatched_ties(service))
            .collect()
    }

    /// Reports a Service that has or needs node ports, if none of its ties matches a port. That is probably a mistake in the ties. If one
    /// tie matches, the others are assumed to wait for ports that will be added later.
    pub fn unmatched_ties(&self, service: &Service) -> Option<UnusedReservation> {
        let (owner, spec) = (ServiceKey::of(service), spec_of(service));
        let ties = self.pools.ties_of(&owner, self.now);
        let first = ties.first()?;
        let has_health_check = needs_health_check(spec);
        let uses_node_ports =
            spec::allocates_node_ports(spec) || has_health_check || node_ports_of(service).next().is_some();
        let mut targets = ports(spec).iter().map(Some).chain(has_health_check.then_some(None));
        if !uses_node_ports || targets.any(|target| ties.iter().any(|tie| tie.port.matches(target))) {
            return None;
        }
        let pool = self.pools.name(first.pool);
        Some(UnusedReservation {
            cause: UnusedCause::UnmatchedTies,
            pool: pool.to_owned(),
            value: Some(Value::Port(first.node_port)),
            message: format!(
                "ServicePool {pool}: no port of Service {owner} matches its reservations: {}; correct the pool's annotation \
                 {RESERVED_PORTS}, unless such a port will be added",
                describe_mismatch(&ties, ports(spec))
            ),
        })
    }

    /// A warning for each reserved node port that may have gone to the wrong port, because it is tied to none. A firewall rule for that
    /// node port would then expose the wrong port.
    ///
    /// `service` has been filled in by a plan that is not committed yet. `requested` are the values that the client specified.
    pub fn ambiguous_reservations(
        &self,
        service: &Service,
        old: Option<&Service>,
        requested: &[Value],
    ) -> Vec<String> {
        let owner = ServiceKey::of(service);
        if !self.pools.has_reservations(&owner) {
            return Vec::new();
        }
        let reserving_pool = |value| self.pools.reserving_pool(&owner, value, self.now);
        // Ports that differ only in their protocol share a node port, and count as one.
        let mut seen = BTreeSet::new();
        let mut node_ports: Vec<_> =
            node_ports_of(service).filter(|(_, value)| seen.insert(*value)).collect();
        // A port that is created with a request for an unreserved value is not meant to get a reserved one.
        node_ports.retain(|(_, value)| {
            old.is_some() || !requested.contains(value) || reserving_pool(*value).is_some()
        });
        // The only port of a Service is the right one, unless it replaces another.
        if let [(Some(only), _)] = node_ports[..]
            && old.is_none_or(|old| {
                ports(spec_of(old)).iter().all(|stored| is_same_port(only, stored.name.as_ref(), stored.port))
            })
        {
            return Vec::new();
        }
        node_ports.retain(|(port, value)| {
            !requested.contains(value)
                && self.pools.tied_port(*value, self.now).is_none()
                && !self.had_before(&owner, old, *port, *value)
        });
        let warning = |(port, value): (Option<&ServicePort>, Value)| {
            let pool = self.pools.name(reserving_pool(value)?);
            let port = TiedPort::of(port);
            Some(format!(
                "ServicePool {pool}: {port} got the reserved node port {value}, which is tied to no port; \
                 to say which port it is for, add \"{value}=PORT\" to the pool's annotation {RESERVED_PORTS}"
            ))
        };
        node_ports.into_iter().filter_map(warning).collect()
    }

    /// Whether the same port had this node port, either in the stored Service or when the node port was last released. If `port` is `None`,
    /// it stands for the health check.
    fn had_before(
        &self,
        owner: &ServiceKey,
        old: Option<&Service>,
        port: Option<&ServicePort>,
        value: Value,
    ) -> bool {
        let is_same = |stored: Option<&ServicePort>| match (port, stored) {
            (Some(port), Some(stored)) => is_same_port(port, stored.name.as_ref(), stored.port),
            _ => port.is_none() && stored.is_none(),
        };
        if old.into_iter().flat_map(node_ports_of).any(|(stored, held)| held == value && is_same(stored)) {
            return true;
        }
        match (self.pools.release_by(owner, value).map(|release| &release.port_use), port) {
            (Some(PortUse::Port { name, port: number, .. }), Some(port)) => {
                is_same_port(port, name.as_ref(), *number)
            }
            (Some(PortUse::HealthCheck), None) => true,
            _ => false,
        }
    }

    /// Explains why the Service does not use a reservation. Returns `None` if the Service has no use for the value.
    fn explain_unused(&self, declared: &DeclaredReservation, service: &Service) -> Option<UnusedReservation> {
        let owner = &ServiceKey::of(service);
        let pool = self.pools.name(declared.pool);
        let unused = |cause, text: &str| {
            let message = format!("ServicePool {pool}: {text}");
            Some(UnusedReservation {
                cause,
                pool: pool.to_owned(),
                value: value_of(&declared.reservation),
                message,
            })
        };
        let value = match &declared.value {
            Ok(value) => *value,
            Err(fault) => return unused(UnusedCause::Invalid, fault),
        };
        let subject = format!("the reservation of {value} for Service {owner}");
        if let Some(until) = &declared.reservation.until
            && until.0.as_second() <= self.now
        {
            return unused(UnusedCause::Expired, &format!("{subject} expired at {}", until.0));
        }
        if let Some(first) =
            self.pools.active_reservation(value, self.now).filter(|first| first.owner != *owner)
        {
            let conflict =
                self.pools.describe_conflict(value, first, declared.pool, owner, owner.namespace());
            return unused(UnusedCause::Invalid, &conflict);
        }
        if !self.ledger.is_usable(value) {
            return unused(UnusedCause::OutOfRange, &unusable_reservation_message(value, owner));
        }
        let text = match self.pools.tied_port(value, self.now) {
            Some(tied) => self.explain_broken_tie(service, value, tied)?,
            None => self.explain_other_value(service, declared.pool, value)?,
        };
        unused(UnusedCause::OtherValue, &format!("{subject} {text}"))
    }

    /// Names an unreserved value that the Service has instead of `value`. If `pool` only reserves, a value of another pool counts too.
    fn explain_other_value(&self, service: &Service, pool: PoolId, value: Value) -> Option<String> {
        let owner = ServiceKey::of(service);
        let is_reserved = |other: Value| {
            if self.pools.definition(pool).purpose.only_reserves() {
                self.pools.reserved_in(pool, &owner, self.now).any(|own| own == other)
            } else {
                self.pools.reserving_pool(&owner, other, self.now).is_some()
            }
        };
        let other = values_of(service)
            .into_iter()
            .find(|other| other.kind() == value.kind() && !is_reserved(*other))?;
        let remedy = if value.kind() == Kind::Port {
            "set it as a port's nodePort"
        } else {
            "recreate the Service with that address as its clusterIP"
        };
        Some(format!("is unused, and the Service has {other}; to use {value}, {remedy}"))
    }

    /// Names the wrong port that has `value`, or else the node port that the `tied` port has instead. Returns `None` if `value` only waits
    /// for its port, or if that port has another value that is tied to it.
    fn explain_broken_tie(&self, service: &Service, value: Value, tied: &TiedPort) -> Option<String> {
        if let Some((holder, _)) = node_ports_of(service).find(|(_, held)| *held == value) {
            return Some(format!(
                "is for {tied}, but {} has it; correct the pool's annotation {RESERVED_PORTS}, or give that port another \
                 node port, which may require recreating the Service",
                TiedPort::of(holder)
            ));
        }
        let (_, other) = node_ports_of(service).find(|(port, held)| {
            tied.matches(*port)
                && !self.pools.tied_port(*held, self.now).is_some_and(|other| other.matches(*port))
        })?;
        let remedy = if *tied == TiedPort::HealthCheck {
            "recreate the Service with it as its healthCheckNodePort"
        } else {
            "set it as that port's nodePort"
        };
        Some(format!("is unused, and {tied} has {other}; to use {value}, {remedy}"))
    }
}

/// Whether `port` has the name or the number of an earlier port.
fn is_same_port(port: &ServicePort, name: Option<&String>, number: i32) -> bool {
    port.name.as_ref() == name || port.port == number
}
