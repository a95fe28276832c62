//! Plans the addresses of one Service. A Service keeps its current address unless the Service itself requests another address or pool.
//!
//! `check` has the rules for one address, and `choose` finds an address for a Service that requests no specific address.

mod check;
mod choose;

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;

use super::pool::{Labels, Pool};
use super::request::{Request, Sharing, listed_families, recorded_pools};
use super::{LoadBalancers, Problem, Reason};
use crate::pools::Seconds;
use crate::prefix::Family;
use crate::service_key::ServiceKey;

/// The addresses that a Service should have.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Assignment {
    /// The addresses. The list is empty if the Service has to wait for an address.
    pub addresses: Vec<IpAddr>,
    /// Why an address is missing or breaks a rule. A Service can have both addresses and a problem.
    pub problem: Option<Problem>,
    /// Whether the Service is still waiting for an address. If so, it should be planned again when addresses become available.
    pub is_waiting: bool,
}

impl LoadBalancers {
    /// Plans the addresses of a Service that has the addresses `current`, in a namespace with these labels.
    pub fn plan(
        &self,
        service: &Service,
        current: &[IpAddr],
        namespace_labels: &Labels,
        now: Seconds,
    ) -> Assignment {
        let request = match Request::of(service) {
            Ok(request) => request,
            Err(error) => {
                // A typing error in an annotation must not take an address away.
                let families = listed_families(service);
                let mut addresses = current.to_vec();
                addresses.retain(|address| families.is_empty() || families.contains(&Family::of(*address)));
                let problem = Some(Problem::new(Reason::InvalidRequest, error.to_string()));
                return Assignment { addresses, problem, is_waiting: false };
            }
        };
        self.planner(service, request, namespace_labels, now).plan(current)
    }

    /// Chooses a replacement for a Service's address after [`Self::avoid`] was called for it. Returns `None` if the Service requests or
    /// shares the address, or if no better address is available.
    pub fn replacement(
        &self,
        service: &Service,
        address: IpAddr,
        namespace_labels: &Labels,
        now: Seconds,
    ) -> Option<IpAddr> {
        let request = Request::of(service).ok()?;
        if request.addresses.contains(&address) || self.holders(address).nth(1).is_some() {
            return None;
        }
        let chosen = self.planner(service, request, namespace_labels, now).choose(Family::of(address));
        chosen.ok().filter(|chosen| *chosen != address && !self.is_avoided(*chosen, now))
    }

    fn planner<'a>(
        &'a self,
        service: &'a Service,
        request: Request<'a>,
        namespace_labels: &'a Labels,
        now: Seconds,
    ) -> Planner<'a> {
        let (key, sharing) = (ServiceKey::of(service), Sharing::of(service));
        Planner { allocator: self, service, key, sharing, request, namespace_labels, now }
    }
}

/// The inputs of one plan.
struct Planner<'a> {
    allocator: &'a LoadBalancers,
    service: &'a Service,
    key: ServiceKey,
    sharing: Sharing,
    request: Request<'a>,
    namespace_labels: &'a Labels,
    now: Seconds,
}

impl Planner<'_> {
    fn plan(&self, current: &[IpAddr]) -> Assignment {
        let Request { families, needs_all_families, .. } = &self.request;
        let mut addresses = current.to_vec();
        addresses.retain(|address| families.contains(&Family::of(*address)));
        let is_new = addresses.is_empty();

        // The first problem with a required IP family, and the first problem with an optional family. Only a `PreferDualStack` Service has
        // optional families.
        let (mut required_problem, mut optional_problem) = (None, None);
        for &family in families {
            match self.new_address(family, &addresses) {
                Ok(Some(address)) => replace_address_of_family(&mut addresses, address),
                Ok(None) => {}
                Err(problem) if self.requires(family, &addresses) => {
                    required_problem.get_or_insert(problem);
                }
                Err(problem) => {
                    // A full pool says more than the lack of a pool for the other family.
                    optional_problem.take_if(|first: &mut Problem| {
                        first.reason == Reason::NoPool && problem.reason != Reason::NoPool
                    });
                    optional_problem.get_or_insert(problem);
                }
            }
        }

        let is_waiting = required_problem.is_some() || optional_problem.is_some();
        if is_new && *needs_all_families && is_waiting {
            // A new Service gets all of its addresses or none.
            addresses.clear();
        }
        // If no pool offers the optional family, the Service has all that it can expect.
        let problem = required_problem
            .or_else(|| addresses.iter().find_map(|address| self.check(*address).err()))
            .or(optional_problem.filter(|problem| addresses.is_empty() || problem.reason != Reason::NoPool));
        Assignment { addresses, problem, is_waiting }
    }

    /// The new address of `family` for a Service that currently has `addresses`, or `None` if nothing changes for that family.
    fn new_address(&self, family: Family, addresses: &[IpAddr]) -> Result<Option<IpAddr>, Problem> {
        let Request { needs_all_families, addresses: requested, .. } = &self.request;
        match (first_of_family(addresses, family), first_of_family(requested, family)) {
            (_, Some(requested)) if addresses.contains(&requested) => Ok(None),
            (_, Some(requested)) => self.check_new(requested).map(|()| Some(requested)),
            (Some(held), None) if !self.requests_another_pool(held) => Ok(None),
            // With `PreferDualStack`, a Service that requests one address gets no address of the other family.
            (None, None) if !needs_all_families && !requested.is_empty() => Ok(None),
            (_, None) => self.choose(family).map(Some),
        }
    }

    /// Whether `family` is required. This is the case if the Service needs all of its families, or has or requests an address of `family`.
    fn requires(&self, family: Family, addresses: &[IpAddr]) -> bool {
        self.request.needs_all_families
            || first_of_family(addresses, family).is_some()
            || first_of_family(&self.request.addresses, family).is_some()
    }

    /// Whether the Service requests a pool, and its current address `held` came from a different pool.
    ///
    /// If the address came from the requested pool but was later removed from that pool, the result is false, so the Service keeps it.
    fn requests_another_pool(&self, held: IpAddr) -> bool {
        self.request.pool.is_some_and(|name| {
            !self.allocator.pools().any(|pool| pool.name == name && pool.contains(held))
                && recorded_pools(self.service).all(|recorded| recorded != name)
        })
    }

    fn is_selected_by(&self, pool: &Pool) -> bool {
        let labels = self.service.metadata.labels.as_ref();
        pool.selects(self.key.namespace(), self.namespace_labels, labels.unwrap_or(&Labels::new()))
    }
}

fn first_of_family(addresses: &[IpAddr], family: Family) -> Option<IpAddr> {
    addresses.iter().copied().find(|address| Family::of(*address) == family)
}

/// Puts `new` in the place of the addresses of its family, or at the end if the list has no address of that family.
fn replace_address_of_family(addresses: &mut Vec<IpAddr>, new: IpAddr) {
    let is_same_family = |address: &IpAddr| Family::of(*address) == Family::of(new);
    let position = addresses.iter().position(is_same_family).unwrap_or(addresses.len());
    addresses.retain(|address| !is_same_family(address));
    addresses.insert(position, new);
}
