//! The rules for *exported* pools, which reserve the values that the Services of another cluster had. [`crate::export`] writes them.
//!
//! Such a pool selects no Service, and no value belongs to it. Internally, the first one has the parts that no other pool lists, because
//! only a part can keep a reserved value from a random choice.

use k8s_openapi::api::core::v1::Service;
use service_api::crds::{ServicePool, is_exported};
use service_api::service::spec_of;

use super::coverage::is_usable;
use super::reservations::value_of;
use super::tied::{TiedPort, node_ports_of};
use super::{Kind, Policy, Pools, Seconds, Value, values_of};
use crate::{ServiceKey, spec};

/// An exported value that its Service does not have, and could not get.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("Service {service} cannot get {value} back: {cause}")]
#[non_exhaustive]
pub struct BlockedReservation {
    /// The Service.
    pub service: ServiceKey,
    /// The value.
    pub value: Value,
    /// What stands in the way.
    pub cause: String,
}

impl Policy<'_> {
    /// The blocked reservations of a pool, if it is exported. `holder_of` returns the Service that has an allocated value.
    pub fn blocked_reservations(
        &self,
        pool: &ServicePool,
        holder_of: impl Fn(Value) -> Option<ServiceKey>,
    ) -> Vec<BlockedReservation> {
        let reservations = pool.spec.reservations.iter().filter(|_| is_exported(&pool.metadata));
        let blocked = reservations.filter_map(|reservation| {
            let (service, value) =
                (ServiceKey::new(&*reservation.namespace, &*reservation.name), value_of(reservation)?);
            let cause = match holder_of(value) {
                Some(holder) if holder == service => return None,
                Some(holder) => format!("Service {holder} has it"),
                None if self.ledger.contains(value) => "it is allocated to another object".to_owned(),
                None if !is_usable(value, self.ledger) => {
                    "it is excluded or outside the usable ranges".to_owned()
                }
                None => self.pools.rival_reservation(&service, value, self.now)?,
            };
            Some(BlockedReservation { service, value, cause })
        });
        blocked.collect()
    }

    /// Whether an exported pool reserves a value that is allocated. The API server's own error is then the one to give, as before the export.
    pub(crate) fn is_exported_and_in_use(&self, value: Value) -> bool {
        let reserved = self.pools.active_reservation(value, self.now);
        reserved.is_some_and(|reserved| self.pools.definition(reserved.pool).is_exported)
            && self.ledger.contains(value)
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
        let is_for_same_field = |other: &Value| {
            let tie = self.tied_port(*other, now);
            other.kind() == value.kind()
                && tie == self.tied_port(value, now)
                && (tie.is_some() || value.kind() != Kind::Port)
        };
        let mut own =
            self.reserved_values(service).filter(|other| self.reserving_pool(service, *other, now).is_some());
        let first = own
            .find(is_for_same_field)
            .filter(|_| self.reserving_pool(service, value, now).is_some())
            .unwrap_or(value);
        let reserved = self
            .active_reservation(first, now)
            .filter(|reserved| first != value || reserved.owner != *service)?;
        Some(format!("{} reserves {first} for Service {}", self.title(reserved.pool), reserved.owner))
    }

    /// The values of a Service that these pools do not reserve for it for good. Each node port comes with the right side of its tie.
    pub(crate) fn unreserved_values(&self, service: &Service) -> Vec<(Value, Option<String>)> {
        let owner = ServiceKey::of(service);
        let lasting = |value: Value| {
            let all = self.reserved.get(&value.kind_and_key()).into_iter().flatten();
            all.filter(|reserved| reserved.owner == owner && reserved.until.is_none())
        };
        let addresses = values_of(service)
            .into_iter()
            .filter(|value| value.kind() != Kind::Port && lasting(*value).next().is_none());
        let held = spec::held_ports(spec_of(service));
        let mut ports: Vec<_> = node_ports_of(service).collect();
        ports.retain(|(_, value)| matches!(value, Value::Port(number) if held.contains_key(number)));
        // Ports that differ in their protocol can share a node port, which is tied to only one of them.
        ports.sort_by_key(|(port, value)| (*value, TiedPort::entry_for(*port)));
        let untied = ports.chunk_by(|a, b| a.1 == b.1).filter_map(|sharing| {
            let &(first, value) = sharing.first()?;
            let is_tied = lasting(value)
                .filter_map(|reserved| reserved.port.as_ref())
                .any(|tie| sharing.iter().any(|(port, _)| tie.matches(*port)));
            (!is_tied).then(|| (value, Some(TiedPort::entry_for(first))))
        });
        addresses.map(|value| (value, None)).chain(untied).collect()
    }

    /// Why a new Service with these ports could miss a node port although each is reserved. A node port is tied to only one port, and the
    /// other ports of that number share it.
    pub(crate) fn why_ties_may_fail(service: &Service) -> Option<&'static str> {
        let ports: Vec<_> = node_ports_of(service).filter_map(|(port, value)| Some((port?, value))).collect();
        if !ports.is_empty() && spec_of(service).allocate_load_balancer_node_ports == Some(false) {
            return Some("allocateLoadBalancerNodePorts is false");
        }
        let is_ambiguous = ports.iter().any(|&(port, value)| {
            let is_shared = ports.iter().filter(|(_, other)| *other == value).count() > 1;
            ports.iter().any(|&(other, held)| match (other.port == port.port, held == value) {
                (true, false) => {
                    is_shared || TiedPort::entry_for(Some(other)) == TiedPort::entry_for(Some(port))
                }
                (has_same_number, shares) => shares && !has_same_number,
            })
        });
        is_ambiguous.then_some("reservations cannot tell its ports apart")
    }
}
