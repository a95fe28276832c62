//! Reads the reservations of a pool, and explains why a Service lacks a value that was reserved for it.

use k8s_openapi::api::core::v1::Service;
use service_api::crds::Reservation;
use service_api::names::dns_label;

use super::{
    Kind, Policy, PoolFault, PoolId, Pools, Reserved, Value, define, is_usable, unusable, values_of,
};
use crate::service_key::ServiceKey;
use crate::spec;

/// A reservation as its pool declares it. It is kept even if it is invalid or has expired, so that it can be reported.
#[derive(Debug, Clone)]
pub(super) struct Declared {
    pool: PoolId,
    reservation: Reservation,
    /// The reserved value, or the text of the pool's fault.
    value: Result<Value, String>,
}

/// A reservation whose value its Service does not have.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnusedReservation {
    /// Why the Service does not have the value.
    pub cause: UnusedCause,
    /// The pool, the value and the cause, for the user.
    pub message: String,
}

/// The cause of an [`UnusedReservation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum UnusedCause {
    /// The reservation is malformed, outside its pool, or a duplicate.
    Invalid,
    /// Its `until` has passed.
    Expired,
    /// The value is excluded, or outside the usable ranges.
    OutOfRange,
    /// The reservation applies, but the Service requested or kept an unreserved value.
    OtherValue,
}

impl Pools {
    /// Adds the reservations of a pool, and a fault for each invalid one.
    pub(super) fn reserve(&mut self, id: PoolId, reservations: &[Reservation]) {
        for reservation in reservations {
            let owner = ServiceKey::new(&*reservation.namespace, &*reservation.name);
            let value = self.validate(id, &owner, reservation);
            match &value {
                Ok(value) => {
                    let (kind, key) = value.locate();
                    let until = reservation.until.as_ref().map(|time| time.0.as_second());
                    self.reserved.insert((kind, key), Reserved { pool: id, owner: owner.clone(), until });
                    self.reserved_for.entry(owner.clone()).or_default().push((kind, key));
                    self.reserved_until.extend(until.map(|until| (until, kind, key)));
                    self.refresh(kind, key, false);
                }
                Err(text) => {
                    self.faults.push(PoolFault { pool: self.all[id.0].name.clone(), text: text.clone() });
                }
            }
            let declared = Declared { pool: id, reservation: reservation.clone(), value };
            self.declared.entry(owner).or_default().push(declared);
        }
    }

    fn validate(&self, id: PoolId, owner: &ServiceKey, reservation: &Reservation) -> Result<Value, String> {
        let invalid = |field: &str| format!("the reservation for Service {owner} has an invalid {field}");
        if [owner.namespace(), owner.name()].iter().any(|part| !dns_label(part).is_empty()) {
            return Err(invalid("namespace or name"));
        }
        let value = define::value_of(reservation).ok_or_else(|| invalid("address or node port"))?;
        let (kind, key) = value.locate();
        if self.part_of(kind, key) != Some(id) {
            return Err(format!("the reservation of {value} for Service {owner} is outside of the pool"));
        }
        match self.reserved.get(&(kind, key)) {
            Some(other) => {
                Err(format!("{value} is reserved for Service {} as well as for {owner}", other.owner))
            }
            None => Ok(value),
        }
    }
}

impl Policy<'_> {
    /// The reservations whose values a Service lacks after allocation. Valid ones that it has no use for are omitted.
    ///
    /// For an update of `old`, nothing is reported unless the spec changes, and a valid reservation only if values change.
    pub fn unused_reservations(&self, service: &Service, old: Option<&Service>) -> Vec<UnusedReservation> {
        let owner = spec::key(service);
        let Some(declared) = self.pools.declared.get(&owner) else { return Vec::new() };
        if old.is_some_and(|old| old.spec == service.spec) {
            return Vec::new();
        }
        let values = values_of(service);
        let keeps_values = old.is_some_and(|old| values_of(old) == values);
        declared
            .iter()
            .filter(|declared| {
                define::value_of(&declared.reservation).is_none_or(|value| !values.contains(&value))
            })
            .filter_map(|declared| self.explain(declared, &owner, &values))
            .filter(|unused| unused.cause != UnusedCause::OtherValue || !keeps_values)
            .collect()
    }

    fn explain(
        &self,
        declared: &Declared,
        owner: &ServiceKey,
        values: &[Value],
    ) -> Option<UnusedReservation> {
        let pool = &self.pools.all[declared.pool.0].name;
        let unused = |cause, text: &str| {
            Some(UnusedReservation { cause, message: format!("ServicePool {pool}: {text}") })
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
        if !is_usable(value, self.ledger) {
            return unused(UnusedCause::OutOfRange, &unusable(value, owner));
        }
        let other = values
            .iter()
            .find(|other| other.kind() == value.kind() && self.pools.reserved_for(**other) != Some(owner))?;
        let remedy = if value.kind() == Kind::Port {
            "set it as a port's nodePort"
        } else {
            "recreate the Service with it"
        };
        unused(
            UnusedCause::OtherValue,
            &format!("{subject} is unused, and the Service has {other}; to use {value}, {remedy}"),
        )
    }
}
