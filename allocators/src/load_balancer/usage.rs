//! The usage and the faults (configuration errors) of a pool of load balancer addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use service_api::crds::servicepool::{CoolingValue, MAX_COOLING};
use service_api::crds::{Fill, Reservation};

use super::LoadBalancers;
use super::pool::{Pool, PoolKind};
use super::request::ADDRESS_ANNOTATIONS;
use crate::pools::{Kind, PoolId, Seconds, Value, Withheld};
use crate::prefix::{Family, number};
use crate::service_key::ServiceKey;
use crate::spec;

/// An error or overlap that makes a part of a pool unusable. The rest of the pool still applies.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fault {
    /// `Faulty`, `OverlapsPool`, `OverlapsServiceCIDR` or `OverlapsNode`.
    pub reason: &'static str,
    /// The description, for the user.
    pub message: String,
}

/// The state of one pool.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Usage {
    /// The numbers of used and free IPv4 addresses, if the pool lists IPv4 addresses.
    pub v4: Option<Fill>,
    /// The numbers of used and free IPv6 addresses, if the pool lists IPv6 addresses.
    pub v6: Option<Fill>,
    /// The unused IPv4 addresses that a new Service cannot get, because they are reserved or still kept for their last Service.
    pub withheld_v4: Withheld,
    /// The unused IPv6 addresses that a new Service cannot get, because they are reserved or still kept for their last Service.
    pub withheld_v6: Withheld,
    /// The end of a message about the withheld IPv4 addresses, and the same for IPv6. It names the other pools that withhold them.
    pub other_causes: [String; 2],
    /// How many addresses the Services of each namespace hold.
    pub namespaces: BTreeMap<String, i64>,
    /// The addresses that are cooling down, which means that they are still kept for their last Service. The latest release comes first.
    pub cooling_down: Vec<CoolingValue>,
    /// Describes each reservation of the pool whose Service has another address instead.
    pub missed_reservations: Vec<String>,
    /// The configuration errors of the pool.
    pub faults: Vec<Fault>,
}

impl LoadBalancers {
    /// The usage and the faults of a pool, or `None` if the pool does not exist.
    pub fn usage(&self, kind: PoolKind, name: &str, now: Seconds) -> Option<Usage> {
        let index = self.pools().position(|pool| pool.kind == kind && pool.name == name)?;
        let (id, pool) = &self.pools[index];
        Some(Usage {
            v4: self.count_addresses(*id, pool, Family::V4),
            v6: self.count_addresses(*id, pool, Family::V6),
            withheld_v4: self.withheld(pool, Family::V4, now),
            withheld_v6: self.withheld(pool, Family::V6, now),
            other_causes: [Family::V4, Family::V6].map(|family| self.other_causes(pool, family, now)),
            namespaces: self.count_by_namespace(*id),
            cooling_down: self.state.cooling_down(&pool.to_string(), now, MAX_COOLING),
            missed_reservations: self.missed_in(pool),
            faults: self.faults(index),
        })
    }

    /// Describes each address that is reserved for a Service, if its `addresses` include an unreserved one of that family instead.
    pub fn missed_reservations(&self, service: &Service, addresses: &[IpAddr]) -> Vec<String> {
        let key = spec::key(service);
        let reserved = self.state.reserved_addresses(&key);
        reserved.filter_map(|reserved| self.explain_missed(reserved, addresses)).collect()
    }

    fn missed_in(&self, pool: &Pool) -> Vec<String> {
        let explain = |reservation: &Reservation| {
            let service = ServiceKey::new(&*reservation.namespace, &*reservation.name);
            let address: IpAddr = reservation.address.as_ref()?.parse().ok()?;
            let reserved = self.state.reserved_addresses(&service).find(|valid| *valid == address)?;
            self.explain_missed(reserved, self.addresses(&service))
        };
        pool.reservations.iter().filter_map(explain).collect()
    }

    fn explain_missed(&self, reserved: IpAddr, addresses: &[IpAddr]) -> Option<String> {
        let owner = self.state.reserved_for(Value::Address(reserved))?;
        let pool = self.state.reserver_of(Value::Address(reserved))?;
        let held = *addresses.iter().find(|held| Family::of(**held) == Family::of(reserved))?;
        (self.state.reserved_for(Value::Address(held)) != Some(owner)).then(|| {
            format!(
                "{pool}: the reservation of {reserved} for Service {owner} is unused, and the Service has {held}; to use {reserved}, \
                 request it in the annotation {}",
                ADDRESS_ANNOTATIONS[0]
            )
        })
    }

    /// The addresses of a pool that no Service holds, but that are reserved or cooling down.
    pub(super) fn withheld(&self, pool: &Pool, family: Family, now: Seconds) -> Withheld {
        self.state.withheld(&pool.to_string(), Kind::of(family), now, |value| self.is_held(value))
    }

    pub(super) fn other_causes(&self, pool: &Pool, family: Family, now: Seconds) -> String {
        self.state.other_causes(&pool.to_string(), Kind::of(family), now, |value| self.is_held(value))
    }

    fn is_held(&self, value: Value) -> bool {
        matches!(value, Value::Address(address) if self.holders.contains(&address))
    }

    /// The used and free addresses of one family, or `None` if the pool lists no such addresses.
    fn count_addresses(&self, id: PoolId, pool: &Pool, family: Family) -> Option<Fill> {
        pool.ranges_of(family).next()?;
        let (mut used, mut size) = (0, 0_u64);
        for (first, last) in self.state.ranges(id, Kind::of(family)) {
            let skipped = if pool.avoids_subnet_edges { count_subnet_edges(first, last) } else { 0 };
            let usable = number(last) - number(first) + 1 - skipped;
            size = size.saturating_add(u64::try_from(usable).unwrap_or(u64::MAX));
            used += self.holders.in_range(first..=last).count() as u64;
        }
        Some(Fill::of(used, size.saturating_sub(used)))
    }

    /// Counts the addresses of a pool that are in use, by namespace. A shared address counts only for the namespace of its first holder.
    fn count_by_namespace(&self, id: PoolId) -> BTreeMap<String, i64> {
        let mut counts = BTreeMap::new();
        for (first, last) in self.state.ranges(id, Kind::V4).chain(self.state.ranges(id, Kind::V6)) {
            for service in self.holders.in_range(first..=last).filter_map(BTreeSet::first) {
                *counts.entry(service.namespace().to_owned()).or_default() += 1;
            }
        }
        counts
    }

    fn faults(&self, index: usize) -> Vec<Fault> {
        let (pool, mut faults) = (&self.pools[index].1, Vec::new());
        let mut add = |reason, message| faults.push(Fault { reason, message });
        let reservation_faults = self.state.faults().iter().filter(|fault| fault.pool == pool.to_string());
        for message in pool.faults.iter().chain(reservation_faults.map(|fault| &fault.text)) {
            add("Faulty", message.clone());
        }
        for range in &pool.ranges {
            for excluded in self.exclusions.iter().filter(|exclusion| exclusion.range.overlaps(*range)) {
                let (owner, addresses) = (&excluded.owner, excluded.range);
                add(
                    excluded.reason,
                    format!(
                        "{range} overlaps {owner} ({addresses}); the common addresses are never assigned"
                    ),
                );
            }
            for (position, other) in self.pools().enumerate().filter(|(position, _)| *position != index) {
                if other.ranges.iter().any(|other_range| other_range.overlaps(*range)) {
                    let first = if position < index { other } else { pool };
                    add(
                        "OverlapsPool",
                        format!("{range} overlaps {other}; the common addresses belong to {first}"),
                    );
                }
            }
        }
        faults
    }
}

/// How many addresses of an IPv4 range end in `.0` or `.255`.
fn count_subnet_edges(first: IpAddr, last: IpAddr) -> u128 {
    let edges_below = |end: u128| end.div_ceil(256) + end / 256;
    if first.is_ipv4() { edges_below(number(last) + 1) - edges_below(number(first)) } else { 0 }
}
