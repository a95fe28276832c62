//! How full a pool is, and what is wrong with it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use service_api::crds::Fill;
use service_api::crds::servicepool::{CoolingValue, MAX_COOLING};

use super::LoadBalancers;
use super::pool::{Pool, PoolKind};
use crate::pools::{Kind, PoolId, Seconds, Withheld};
use crate::prefix::{Family, number};

/// Something that keeps a part of a pool from being used. The rest of the pool applies.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fault {
    /// `Faulty`, `OverlapsPool`, `OverlapsServiceCIDR` or `OverlapsNode`.
    pub reason: &'static str,
    /// What is wrong.
    pub message: String,
}

/// The state of one pool.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Usage {
    /// Its IPv4 addresses, if it lists any.
    pub v4: Option<Fill>,
    /// Its IPv6 addresses, if it lists any.
    pub v6: Option<Fill>,
    /// The part of the free IPv4 addresses that a new Service cannot get.
    pub withheld_v4: Withheld,
    /// The same for IPv6.
    pub withheld_v6: Withheld,
    /// How many addresses the Services of each namespace hold.
    pub namespaces: BTreeMap<String, i64>,
    /// The addresses that are cooling down, latest first.
    pub cooling_down: Vec<CoolingValue>,
    /// What is wrong with it.
    pub faults: Vec<Fault>,
}

impl LoadBalancers {
    /// The state of a pool, if it exists.
    pub fn usage(&self, kind: PoolKind, name: &str, now: Seconds) -> Option<Usage> {
        let index = self.pools().position(|pool| pool.kind == kind && pool.name == name)?;
        let (id, pool) = &self.pools[index];
        let mut namespaces = BTreeMap::new();
        let [v4, v6] = [Kind::V4, Kind::V6].map(|kind| self.fill(*id, pool, kind, &mut namespaces));
        let cooling_down = self.values.cooling_down(&pool.to_string(), now, MAX_COOLING);
        let [withheld_v4, withheld_v6] =
            [Family::V4, Family::V6].map(|family| self.withheld(pool, family, now));
        Some(Usage { v4, v6, withheld_v4, withheld_v6, namespaces, cooling_down, faults: self.faults(index) })
    }

    pub(super) fn withheld(&self, pool: &Pool, family: Family, now: Seconds) -> Withheld {
        let unheld = |text: &str| {
            let address: IpAddr = text.parse().ok()?;
            let is_in_pool =
                self.pool_of(address).is_some_and(|own| own.kind == pool.kind && own.name == pool.name);
            (is_in_pool && Family::of(address) == family && self.holders(address).next().is_none())
                .then_some(address)
        };
        let reservations = pool.reservations.iter().filter_map(|reservation| {
            let end = reservation.until.as_ref().map(|until| until.0.as_second());
            Some((unheld(reservation.address.as_deref()?)?, end))
        });
        // Each address with the time at which it becomes available.
        let mut ends: BTreeMap<IpAddr, Option<Seconds>> = reservations.collect();
        let reserved = ends.len();
        for released in self.values.cooling_down(&pool.to_string(), now, usize::MAX) {
            if let Some(address) = unheld(&released.value) {
                let cooled = released.since.saturating_add(pool.cool_down);
                let end = ends.entry(address).or_insert(Some(cooled));
                *end = end.map(|end| end.max(cooled));
            }
        }
        Withheld {
            reserved: reserved as u64,
            cooling: (ends.len() - reserved) as u64,
            first_available: ends.into_values().flatten().min(),
        }
    }

    fn fill(
        &self,
        id: PoolId,
        pool: &Pool,
        kind: Kind,
        namespaces: &mut BTreeMap<String, i64>,
    ) -> Option<Fill> {
        pool.ranges.iter().find(|range| range.first.is_ipv4() == (kind == Kind::V4))?;
        let (mut used, mut size) = (0, 0_u64);
        for (first, last) in self.values.ranges(id, kind) {
            let skipped = if pool.avoids_subnet_edges { subnet_edges(first, last) } else { 0 };
            size = size.saturating_add(
                u64::try_from(number(last) - number(first) + 1 - skipped).unwrap_or(u64::MAX),
            );
            for services in self.holders.0.range(first..=last).map(|(_, services)| services) {
                used += 1;
                if let Some(service) = services.first() {
                    *namespaces.entry(service.namespace().to_owned()).or_default() += 1;
                }
            }
        }
        Some(Fill::of(used, size.saturating_sub(used)))
    }

    fn faults(&self, index: usize) -> Vec<Fault> {
        let (pool, mut faults) = (&self.pools[index].1, Vec::new());
        let mut add = |reason, message| faults.push(Fault { reason, message });
        let of_reservations = self.values.faults().iter().filter(|fault| fault.pool == pool.to_string());
        for message in pool.faults.iter().chain(of_reservations.map(|fault| &fault.text)) {
            add("Faulty", message.clone());
        }
        for range in &pool.ranges {
            for excluded in self.exclusions.iter().filter(|exclusion| exclusion.range.overlaps(*range)) {
                let (owner, addresses) = (&excluded.owner, excluded.range);
                add(
                    excluded.reason,
                    format!("{range} overlaps {owner} ({addresses}), whose addresses are not assigned"),
                );
            }
            for (position, other) in self.pools().enumerate().filter(|(position, _)| *position != index) {
                if other.ranges.iter().any(|others| others.overlaps(*range)) {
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
fn subnet_edges(first: IpAddr, last: IpAddr) -> u128 {
    let below = |end: u128| end.div_ceil(256) + end / 256;
    if first.is_ipv4() { below(number(last) + 1) - below(number(first)) } else { 0 }
}
