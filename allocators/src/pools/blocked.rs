//! Finds the reserved values that their Service does not have, and could not get.

use service_api::crds::{Purpose, ServicePool};

use super::reservations::{is_active, value_of};
use super::{Kind, Policy, Pools, Seconds, Value};
use crate::ServiceKey;

/// A reserved value that its Service does not have, and could not get.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("Service {service} cannot get {value}{}: {cause}", if *.purpose == Purpose::Export { " back" } else { "" })]
#[non_exhaustive]
pub struct BlockedReservation {
    /// The Service.
    pub service: ServiceKey,
    /// The value.
    pub value: Value,
    /// What stands in the way.
    pub cause: String,
    /// The purpose of the pool that reserves the value.
    pub purpose: Purpose,
}

impl Policy<'_> {
    /// The blocked reservations of a pool, apart from the expired ones. `holder_of` returns the Service that has an allocated value.
    pub fn blocked_reservations(
        &self,
        pool: &ServicePool,
        holder_of: impl Fn(Value) -> Option<ServiceKey>,
    ) -> Vec<BlockedReservation> {
        let (id, purpose) =
            (pool.metadata.name.as_ref().and_then(|name| self.pools.id_of(name)), pool.purpose());
        let reservations =
            pool.spec.reservations.iter().filter(|reservation| is_active(reservation, self.now));
        let blocked = reservations.filter_map(|reservation| {
            let (service, value) =
                (ServiceKey::new(&*reservation.namespace, &*reservation.name), value_of(reservation)?);
            let cause = match holder_of(value) {
                Some(holder) if holder == service => return None,
                Some(holder) => format!("Service {holder} has it"),
                None if self.ledger.contains(value) => "it is allocated to another object".to_owned(),
                None if !self.pools.may_reserve(id?, value) => "it is outside of the pool".to_owned(),
                None if value.kind() != Kind::Port && self.ledger.addresses.usage().next().is_none() => {
                    "reserving a cluster IP needs the ServiceCIDR API of Kubernetes 1.33 or later".to_owned()
                }
                None if !self.ledger.is_usable(value) => {
                    let ports =
                        (value.kind() == Kind::Port).then(|| format!(" ({})", self.ledger.ports.ranges()));
                    format!("it is excluded or outside the usable ranges{}", ports.unwrap_or_default())
                }
                None => (self.pools.rival_reservation(&service, value, self.now))
                    .or_else(|| self.pools.rival_tie(id?, value, self.now))?,
            };
            Some(BlockedReservation { service, value, cause, purpose })
        });
        blocked.collect()
    }
}

impl Pools {
    /// Describes a reservation that takes precedence over that of `value` for `service`. It has the same value, or is for the same field.
    pub(crate) fn rival_reservation(
        &self,
        service: &ServiceKey,
        value: Value,
        now: Seconds,
    ) -> Option<String> {
        let rival = match self.reserving_pool(service, value, now) {
            None => value,
            Some(pool) => {
                let tie = self.tied_port(value, now);
                // An export has all node ports of its Service, so an untied one takes the place of the only exported one.
                let is_only_port = || {
                    self.definition(pool).purpose == Purpose::Export && self.ties_of(service, now).len() == 1
                };
                let is_for_same_field = |other: &Value| match (other.kind(), self.tied_port(*other, now)) {
                    (kind, _) if kind != value.kind() => false,
                    (Kind::Port, None) => is_only_port(),
                    (_, other) => other == tie,
                };
                let earlier = self.reserved_values(service).take_while(|other| *other != value);
                earlier
                    .filter(|other| self.reserving_pool(service, *other, now).is_some())
                    .find(is_for_same_field)?
            }
        };
        let reserved = self.active_reservation(rival, now)?;
        Some(format!("{} reserves {rival} for Service {}", self.title(reserved.pool), reserved.owner))
    }
}
