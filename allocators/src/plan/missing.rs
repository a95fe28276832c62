//! Plans a Service in two steps, for an API server that does not allocate.
//!
//! 1. The server calls [`Allocations::check_requests`], and stores the Service with only its requested values. The Service is
//!    then *pending*.
//! 2. A controller calls [`Allocations::plan_missing`], allocates the chosen values, and writes them to the Service.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use service_api::service::{self, cluster_ips, fill_cluster_ips, needs_health_check, needs_node_port};

use super::cluster_ips::AddressPlanner;
use super::node_ports::{add_health_check, health_check_port, node_port, protocol_of};
use super::port_claims::PortClaims;
use super::{Allocations, PlanMode, Source};
use crate::error::{AddressError, ChoiceError, PlanError};
use crate::ip::AddressLedger;
use crate::port::{PortError, PortLedger, Protocols};
use crate::prefix::Family;
use crate::service_key::ServiceKey;
use crate::value::Value;
use crate::{families, spec};

/// Values that are allocated to a Service but are not in its spec, for example because the controller exited between
/// creating their IPAddress or NodePort objects and writing the Service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PriorAllocations {
    /// Cluster IPs.
    pub addresses: Vec<IpAddr>,
    /// Node ports. They are assigned in order to the entries of `spec.ports` that lack a node port, so an entry may get a node port that
    /// was first allocated for another entry.
    pub ports: Vec<u16>,
    /// Health check node ports.
    pub health_checks: Vec<u16>,
}

impl Allocations {
    /// Checks the values that `new` requests, and fills in its IP families. `old` is the stored Service, or `None` for a create.
    ///
    /// The rules and the errors are the same as for [`Self::plan_create_from`] and [`Self::plan_update_from`], but nothing is chosen, so a
    /// full range is not an error.
    ///
    /// # Errors
    /// [`PlanError::Invalid`] if the Service cannot have a requested value or family. The Service is then left unchanged.
    pub fn check_requests(
        &self,
        old: Option<&Service>,
        new: &mut Service,
        source: &mut impl Source,
    ) -> Result<(), PlanError> {
        self.plan(old, new, source, PlanMode::RequestsOnly).map(drop)
    }

    /// Fills in the missing values of a stored Service: an address for each of its families, its node ports and its health
    /// check node port. Values from `reusable` are used first, if the ranges and pools still allow them.
    ///
    /// The values that the Service already has are not checked; that is the job of [`crate::audit()`]. A
    /// Service keeps the `ipFamilies` with which it was stored, because only the API server knows which families it supports.
    ///
    /// # Errors
    /// If no value is free, for example because one of its families has no range. The Service is then left unchanged.
    pub fn plan_missing(
        &self,
        service: &mut Service,
        reusable: &PriorAllocations,
        source: &mut impl Source,
    ) -> Result<(), PlanError> {
        let mut spec = service.spec.clone().unwrap_or_default();
        fill_cluster_ips(&mut spec);
        if !families::are_filled_in(&spec) {
            families::fill_in(&mut spec, None, self.families).map_err(PlanError::Invalid)?;
        }

        let source = &mut Reusing { reusable, fallback: source };
        let key = ServiceKey::of(service);
        let kept = cluster_ips(&spec).len();
        AddressPlanner { allocations: self, source, mode: PlanMode::Allocate, service: key.name() }
            .add_addresses(&mut spec, kept)?;

        let claims = &mut PortClaims::new(&self.ports, &key, true, &spec, source, PlanMode::Allocate);
        if needs_node_port(&spec) && spec::allocates_node_ports(&spec) {
            add_missing_node_ports(&mut spec, claims)?;
        }
        if needs_health_check(&spec) && health_check_port(&spec).is_none() {
            add_health_check(&mut spec, claims)?;
        }
        service.spec = Some(spec);
        Ok(())
    }
}

/// Fills in the missing node ports of `spec.ports`. As on a create, entries with the same port number share a node port if possible,
/// unless they have their own ties.
fn add_missing_node_ports(
    spec: &mut ServiceSpec,
    claims: &mut PortClaims<impl Source>,
) -> Result<(), PlanError> {
    let mut by_port_number: BTreeMap<i32, i32> = BTreeMap::new();
    for port in service::ports(spec) {
        if let Some(number) = node_port(port) {
            claims.keep(number, protocol_of(port));
            by_port_number.entry(port.port).or_insert(number);
        }
    }
    if let Some(number) = health_check_port(spec) {
        claims.keep(number, Protocols::TCP);
    }
    for port in spec.ports.iter_mut().flatten().filter(|port| node_port(port).is_none()) {
        let protocols = protocol_of(port);
        match by_port_number.get(&port.port) {
            Some(&shared) if !claims.has_unused_tie(port) && claims.can_share(shared, protocols) => {
                claims.claim(shared, protocols);
                port.node_port = Some(shared);
            }
            _ => {
                port.node_port = claims.choose(Some(port), protocols)?;
                if let Some(chosen) = port.node_port {
                    by_port_number.entry(port.port).or_insert(chosen);
                }
            }
        }
    }
    Ok(())
}

/// A [`Source`] that prefers the values that are already allocated to the Service.
///
/// It skips a value that the ranges or pools no longer allow, such as an address of a deleted ServiceCIDR. The API server would reject
/// that value on every retry.
struct Reusing<'a, S> {
    reusable: &'a PriorAllocations,
    fallback: &'a mut S,
}

#[deny(clippy::missing_trait_methods)]
impl<S: Source> Source for Reusing<'_, S> {
    fn choose_address(
        &mut self,
        ledger: &AddressLedger,
        family: Family,
    ) -> Result<IpAddr, ChoiceError<AddressError>> {
        let reused = self.reusable.addresses.iter().copied().find(|&address| {
            Family::of(address) == family && ledger.is_usable(address) && self.admit_address(address).is_ok()
        });
        reused.map_or_else(|| self.fallback.choose_address(ledger, family), Ok)
    }

    fn choose_port(
        &mut self,
        target: Option<&ServicePort>,
        ledger: &PortLedger,
        except: &[u16],
    ) -> Result<u16, ChoiceError<PortError>> {
        let candidates = if target.is_some() { &self.reusable.ports } else { &self.reusable.health_checks };
        let reused = candidates.iter().copied().find(|&port| {
            except.binary_search(&port).is_err()
                && ledger.is_dynamic(port)
                && self.admit_port(port).is_ok()
                && self.suits_port(target, port)
        });
        reused.map_or_else(|| self.fallback.choose_port(target, ledger, except), Ok)
    }

    fn suits_port(&self, port: Option<&ServicePort>, node_port: u16) -> bool {
        self.fallback.suits_port(port, node_port)
    }

    fn tied_node_port(&self, port: &ServicePort) -> Option<u16> {
        self.fallback.tied_node_port(port)
    }

    fn checks_request(&self, value: Value) -> bool {
        self.fallback.checks_request(value)
    }

    fn admit_address(&self, address: IpAddr) -> Result<(), AddressError> {
        self.fallback.admit_address(address)
    }

    fn admit_port(&self, port: u16) -> Result<(), PortError> {
        self.fallback.admit_port(port)
    }
}
