//! The addresses of one Service. An address that it has stays, unless the Service itself asks for another.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;

use super::pool::{Labels, Pool, PoolKind};
use super::range::{AddressRange, is_subnet_edge};
use super::request::{Request, Sharing, listed_families, recorded_pools};
use super::{Exclusion, LoadBalancers, key_of};
use crate::pools::{Kind, PoolId, Seconds, Value};
use crate::prefix::Family;
use crate::service_key::ServiceKey;

/// Why a Service lacks an address, or should not have the one that it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// The requested addresses cannot be read.
    InvalidRequest,
    /// No pool that the Service may use has addresses of its IP family.
    NoPool,
    /// The pools that it may use have no free address.
    PoolFull,
    /// The address is in no pool, or not in the requested one.
    OutsideOfPools,
    /// The pool of the address does not select the Service.
    NotSelected,
    /// A node or a ServiceCIDR has the address, or its pool avoids it.
    AddressExcluded,
    /// The address is reserved or cooling down for another Service.
    AddressReserved,
    /// Another Service has the address, and their sharing keys differ.
    AddressInUse,
    /// Another Service with the same sharing key has the address, but their ports or traffic policies conflict.
    SharingConflict,
}

impl Reason {
    /// The reason of a condition or an Event.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::InvalidRequest => "InvalidRequest",
            Self::NoPool => "NoPool",
            Self::PoolFull => "PoolFull",
            Self::OutsideOfPools => "OutsideOfPools",
            Self::NotSelected => "NotSelected",
            Self::AddressExcluded => "AddressExcluded",
            Self::AddressReserved => "AddressReserved",
            Self::AddressInUse => "AddressInUse",
            Self::SharingConflict => "SharingConflict",
        }
    }
}

/// A reason, and a message that changes only when the cause does.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// The kind of problem.
    pub reason: Reason,
    /// What is wrong, and what to do.
    pub message: String,
}

fn problem<T>(reason: Reason, message: String) -> Result<T, Problem> {
    Err(Problem { reason, message })
}

/// Appends the first invalid entry or selector of these pools to a message, because it may be the real cause.
fn with_fault<'a>(message: String, mut pools: impl Iterator<Item = &'a Pool>) -> String {
    match pools.find_map(|pool| Some((pool, pool.faults.first()?))) {
        Some((pool, fault)) => format!("{message}. Correct {pool}: {fault}"),
        None => message,
    }
}

/// The addresses that a Service should have.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Assignment {
    /// Empty if it has to wait.
    pub addresses: Vec<IpAddr>,
    /// What is missing or wrong. A Service can have both addresses and a problem.
    pub problem: Option<Problem>,
    /// Whether it would take a further address that became free.
    pub is_waiting: bool,
}

impl LoadBalancers {
    /// Plans the addresses of a Service that has the addresses `current`, in a namespace with these labels.
    pub fn plan(
        &self,
        service: &Service,
        current: &[IpAddr],
        namespace: &Labels,
        now: Seconds,
    ) -> Assignment {
        let request = match Request::of(service) {
            Ok(request) => request,
            Err(error) => {
                let problem = Some(Problem { reason: Reason::InvalidRequest, message: error.to_string() });
                let families = listed_families(service);
                let mut addresses = current.to_vec();
                addresses.retain(|address| families.is_empty() || families.contains(&Family::of(*address)));
                return Assignment { addresses, problem, is_waiting: false };
            }
        };
        let (key, sharing) = (key_of(service), Sharing::of(service));
        Planner { all: self, service, key, sharing, request, namespace, now }.plan(current)
    }
}

struct Planner<'a> {
    all: &'a LoadBalancers,
    service: &'a Service,
    key: ServiceKey,
    sharing: Sharing,
    request: Request<'a>,
    namespace: &'a Labels,
    now: Seconds,
}

impl Planner<'_> {
    fn plan(&self, current: &[IpAddr]) -> Assignment {
        let Request { families, needs_all, addresses: requested, .. } = &self.request;
        let mut addresses = current.to_vec();
        addresses.retain(|address| families.contains(&Family::of(*address)));
        let is_new = addresses.is_empty();
        let (mut missing, mut optional) = (None, None);
        for family in families {
            let of_family = |address: &IpAddr| Family::of(*address) == *family;
            let (held, wanted) =
                (addresses.iter().copied().find(of_family), requested.iter().copied().find(of_family));
            let chosen = match (held, wanted) {
                (_, Some(wanted)) if addresses.contains(&wanted) => continue,
                (_, Some(wanted)) => self.check_new(wanted).map(|()| wanted),
                (Some(held), None) if !self.requests_another_pool(held) => continue,
                (None, None) if !needs_all && !requested.is_empty() => continue,
                (_, None) => self.choose(*family),
            };
            match chosen {
                Ok(address) => {
                    let place = addresses.iter().position(of_family).unwrap_or(addresses.len());
                    addresses.retain(|address| !of_family(address));
                    addresses.insert(place, address);
                }
                Err(problem) if *needs_all || held.or(wanted).is_some() => {
                    missing = missing.or(Some(problem));
                }
                Err(problem) => optional = optional.or(Some(problem)),
            }
        }
        let is_waiting = missing.is_some() || optional.is_some();
        if is_new && *needs_all && is_waiting {
            addresses.clear();
        }
        let problem = missing
            .or(optional.filter(|_| addresses.is_empty()))
            .or_else(|| addresses.iter().find_map(|address| self.check(*address).err()));
        Assignment { addresses, problem, is_waiting }
    }

    /// Whether the Service names a pool other than the one that its address came from. A pool that shrank is no such request.
    fn requests_another_pool(&self, held: IpAddr) -> bool {
        self.request.pool.is_some_and(|name| {
            !self.all.pools().any(|pool| pool.name == name && pool.contains(held))
                && recorded_pools(self.service).all(|recorded| recorded != name)
        })
    }

    fn is_selected_by(&self, pool: &Pool) -> bool {
        let labels = self.service.metadata.labels.as_ref();
        pool.selects(self.key.namespace(), self.namespace, labels.unwrap_or(&Labels::new()))
    }

    /// Checks the rules for an address that the Service has or wants.
    fn check(&self, address: IpAddr) -> Result<(), Problem> {
        if let Some(excluded) = self.all.exclusions.iter().find(|one| one.range.contains(address)) {
            let message = format!(
                "{address} belongs to {}; request another address{}",
                excluded.owner, excluded.alternative
            );
            return problem(Reason::AddressExcluded, message);
        }
        for other in self.all.holders(address).filter(|holder| **holder != self.key) {
            let sharing = self.all.claims.get(other).map(|claim| &claim.sharing);
            let Some(sharing) = sharing.filter(|other| other.key.is_some() && other.key == self.sharing.key)
            else {
                let own = self.all.addresses(&self.key);
                let mut remedy = "to share it, give both the same allow-shared-ip annotation".to_owned();
                if !own.is_empty() && !own.contains(&address) {
                    remedy += "; to swap addresses, first let one of the Services request a free address";
                }
                let message = format!("{address} is used by Service {other}; {remedy}");
                return problem(Reason::AddressInUse, message);
            };
            if let Some(conflict) = self.sharing.conflict(sharing) {
                return problem(
                    Reason::SharingConflict,
                    format!("{address} cannot be shared with Service {other}: {conflict}"),
                );
            }
        }
        let Some(pool) = self.all.pool_of(address) else {
            let message = format!("{address} is in no pool; add it to one");
            return problem(Reason::OutsideOfPools, with_fault(message, self.all.pools()));
        };
        match self.all.values.reserved_for(Value::Address(address)) {
            Some(owner) if *owner == self.key => Ok(()),
            // The owner may share it.
            Some(owner) if self.all.holders(address).all(|holder| holder != owner) => problem(
                Reason::AddressReserved,
                format!("{address} is reserved for Service {owner} in {pool}"),
            ),
            _ if self.is_selected_by(pool) => Ok(()),
            _ => problem(
                Reason::NotSelected,
                with_fault(
                    format!("{address} is in {pool}, which does not select this Service"),
                    [pool].into_iter(),
                ),
            ),
        }
    }

    /// Checks the rules for an address that the Service does not have yet.
    fn check_new(&self, address: IpAddr) -> Result<(), Problem> {
        self.check(address)?;
        let is_own = self.all.values.reserved_for(Value::Address(address)) == Some(&self.key);
        match self.all.pool_of(address) {
            Some(pool) if self.request.pool.is_some_and(|name| name != pool.name) => problem(
                Reason::OutsideOfPools,
                format!("{address} is in {pool}, but another pool is requested"),
            ),
            Some(pool) if pool.avoids_subnet_edges && address.is_ipv4() && is_subnet_edge(address) => {
                problem(Reason::AddressExcluded, format!("{address} is excluded by avoidBuggyIPs of {pool}"))
            }
            Some(pool) if !is_own && self.all.values.is_cooling(address, &self.key, self.now) => problem(
                Reason::AddressReserved,
                format!("{address} was released recently, and is cooling down in {pool}"),
            ),
            _ => Ok(()),
        }
    }

    /// Chooses the Service's reservation, its previous address, one that it can share, or the lowest free one.
    fn choose(&self, family: Family) -> Result<IpAddr, Problem> {
        let (values, kind) = (&self.all.values, Kind::of(family));
        let of_family = |address: &IpAddr| Family::of(*address) == family;
        let is_in_requested_pool = |address: &IpAddr| {
            self.request
                .pool
                .is_none_or(|name| self.all.pool_of(*address).is_some_and(|pool| pool.name == name))
        };
        if let Some(reserved) =
            values.reserved_addresses(&self.key).filter(of_family).find(is_in_requested_pool)
        {
            return self.check_new(reserved).map(|()| reserved);
        }
        let pools = self.usable_pools(family)?;
        let previous = pools.iter().flat_map(|(id, _)| values.released_by(*id, &self.key, kind));
        let previous = previous.filter(|address| !self.all.is_avoided(*address, self.now));
        let sharers = self.sharing.key.iter().flat_map(|key| self.all.sharers.get(key));
        let shared = sharers
            .filter_map(|other| self.all.claims.get(other))
            .flat_map(|claim| claim.addresses.iter().copied());
        let shared =
            shared.filter(of_family).filter(|address| pools.iter().any(|(_, pool)| pool.contains(*address)));
        let free = |last_resort: bool| {
            pools.iter().flat_map(move |(id, pool)| {
                values
                    .available(*id, kind, self.now)
                    .filter(move |one| self.is_last_resort(pool, *one) == last_resort)
            })
        };
        let is_avoided = |address: &IpAddr| self.all.is_avoided(*address, self.now);
        let mut candidates = previous
            .chain(shared)
            .chain(free(false).chain(free(true)).filter(|address| !is_avoided(address)))
            .chain(
                self.all
                    .avoided
                    .keys()
                    .copied()
                    .filter(of_family)
                    .filter(|address| pools.iter().any(|(_, pool)| pool.contains(*address))),
            );
        candidates
            .find(|address| self.check_new(*address).is_ok())
            .ok_or_else(|| self.pool_full(&pools, family))
    }

    fn pool_full(&self, pools: &[(PoolId, &Pool)], family: Family) -> Problem {
        let describe = |(_, pool): &(PoolId, &Pool)| {
            let withheld = self.all.withheld(pool, family, self.now);
            if withheld.count() == 0 { pool.to_string() } else { format!("{pool} ({withheld})") }
        };
        let names = pools.iter().take(5).map(describe).collect::<Vec<_>>().join(" or ");
        let pools = pools.iter().map(|(_, pool)| *pool);
        let ranges =
            pools.clone().flat_map(|pool| &pool.ranges).filter(|range| Family::of(range.first) == family);
        let overlaps = |other: AddressRange| ranges.clone().any(|range| range.overlaps(other));
        let excluded = self.all.exclusions.iter().find(|excluded| overlaps(excluded.range));
        let overlapping = self.all.pools().find(|other| {
            pools.clone().all(|pool| pool != *other) && other.ranges.iter().copied().any(overlaps)
        });
        let remedy = match (excluded, overlapping) {
            (Some(Exclusion { range, owner, alternative, .. }), _) => format!(
                "{range} belongs to {owner} and is never assigned, so add other addresses{alternative}"
            ),
            (None, Some(other)) => format!("add addresses to it, or remove its overlap with {other}"),
            (None, None) => "add addresses to it".to_owned(),
        };
        let message = format!("no {} address is free in {names}; {remedy}", family.as_str());
        Problem { reason: Reason::PoolFull, message: with_fault(message, pools) }
    }

    /// Whether another Service requests the address, or it may be a subnet's own. MetalLB's pools have a switch for those.
    fn is_last_resort(&self, pool: &Pool, address: IpAddr) -> bool {
        self.all.requesters.0.contains_key(&address)
            || (pool.kind == PoolKind::LoadBalancerPool && is_subnet_edge(address))
    }

    /// The pools from which the Service may get an address of this family. There is at least one.
    fn usable_pools(&self, family: Family) -> Result<Vec<(PoolId, &Pool)>, Problem> {
        let mut pools: Vec<_> = self.all.pools.iter().map(|(id, pool)| (*id, pool)).collect();
        let mut narrow = |keeps: &dyn Fn(&Pool) -> bool, message: String| {
            if !pools.iter().any(|(_, pool)| keeps(pool)) {
                let wanted =
                    self.all.pools().filter(|pool| self.request.pool.is_none_or(|name| name == pool.name));
                return problem(Reason::NoPool, with_fault(message, wanted));
            }
            pools.retain(|(_, pool)| keeps(pool));
            Ok(())
        };
        let selects = |pool: &Pool| self.is_selected_by(pool);
        let has_family = |pool: &Pool| pool.ranges.iter().any(|range| Family::of(range.first) == family);
        let family = family.as_str();
        if let Some(name) = self.request.pool {
            let quoted = format!("{:?}", name.chars().take(253).collect::<String>());
            narrow(&|pool| pool.name == name, format!("the requested pool {quoted} does not exist"))?;
            narrow(&selects, format!("the requested pool {quoted} does not select this Service"))?;
            narrow(&has_family, format!("the requested pool {quoted} has no {family} addresses"))?;
        } else {
            let message = "there is no pool; create a LoadBalancerPool, or set --metallb-namespace to the namespace \
                           of MetalLB's IPAddressPools";
            narrow(&|_| true, message.to_owned())?;
            narrow(&selects, "no pool selects this Service; check the pools' selectors".to_owned())?;
            narrow(&has_family, format!("no pool that selects this Service has {family} addresses"))?;
            let message = "the pools that select this Service have autoAssign: false; name one in the annotation \
                           service-control-plane.io/address-pool";
            narrow(&|pool| pool.auto_assign, message.to_owned())?;
        }
        Ok(pools)
    }
}
