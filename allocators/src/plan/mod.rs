//! Plans the cluster IPs, node ports and health check node port of a whole Service.
//!
//! A plan says what a create, update or delete allocates and releases, and it succeeds or fails as a whole. Planning changes
//! only the Service that is passed in. The allocations change when the caller has stored the Service and calls
//! [`Allocations::commit`].
//!
//! A Service is planned in three steps. Each step checks the values that the Service requests, and takes the remaining values from a
//! [`Source`].
//!
//! 1. [`crate::families`] fills in `ipFamilies` and `ipFamilyPolicy`.
//! 2. `addresses` plans one cluster IP for each family.
//! 3. `ports` plans the node ports, and then the health check node port.
//!
//! The module `missing` is for an API server that does not allocate. It divides the same work between that server and a controller.

mod cluster_ips;
mod missing;
mod node_ports;
mod port_claims;
mod source;

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use rand::Rng;
use service_api::service::spec_of;

use self::cluster_ips::AddressPlanner;
use self::port_claims::PortClaims;
use crate::error::PlanError;
use crate::families::{self, ClusterFamilies};
use crate::ip::AddressLedger;
use crate::port::{PortLedger, Protocols};
use crate::service_key::ServiceKey;
use crate::spec;
use crate::value::Value;

pub use missing::PriorAllocations;
pub use source::{Source, WholeRanges};

/// The options of a plan.
#[derive(Debug, Clone, Copy, Default)]
pub struct PlanOptions {
    /// Whether this is a dry run. If so, automatically chosen values are replaced with upstream's placeholders: the network address of
    /// the range, and ports from 32769 on. The plan allocates and releases nothing.
    pub dry_run: bool,
}

/// How a plan fills in the values that the Service does not request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PlanMode {
    /// Choose free values from the source.
    Allocate,
    /// Use upstream's placeholders.
    DryRun,
    /// Leave the values unset, because a controller chooses them after the Service is stored.
    RequestsOnly,
}

impl PlanOptions {
    fn mode(self) -> PlanMode {
        if self.dry_run { PlanMode::DryRun } else { PlanMode::Allocate }
    }
}

/// A node port that is new to the Service, or whose protocols change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortClaim {
    /// The port.
    pub port: u16,
    /// All protocols for which the Service uses the port.
    pub protocols: Protocols,
}

/// The values that a Service allocates and releases once the plan is committed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "a plan has no effect until the Service is stored and the plan is committed"]
pub struct Plan {
    /// The Service.
    pub service: ServiceKey,
    /// Addresses whose IPAddress objects are to be created.
    pub take_addresses: Vec<IpAddr>,
    /// Addresses whose IPAddress objects are to be deleted, if they belong to the Service.
    pub release_addresses: Vec<IpAddr>,
    /// The ports to allocate, in ascending order.
    pub take_ports: Vec<PortClaim>,
    /// The ports to release, in ascending order.
    pub release_ports: Vec<u16>,
}

impl Plan {
    /// A plan that changes nothing.
    pub fn empty(service: ServiceKey) -> Self {
        Self {
            service,
            take_addresses: Vec::new(),
            release_addresses: Vec::new(),
            take_ports: Vec::new(),
            release_ports: Vec::new(),
        }
    }

    /// Whether the plan allocates and releases nothing.
    pub fn is_empty(&self) -> bool {
        self.take_addresses.is_empty()
            && self.release_addresses.is_empty()
            && self.take_ports.is_empty()
            && self.release_ports.is_empty()
    }

    /// Records the difference between the node ports that the Service holds before and after the change.
    fn set_ports(&mut self, before: &BTreeMap<u16, Protocols>, after: &BTreeMap<u16, Protocols>) {
        let changed = after.iter().filter(|(port, protocols)| before.get(port) != Some(protocols));
        self.take_ports = changed.map(|(&port, &protocols)| PortClaim { port, protocols }).collect();
        self.release_ports = before.keys().filter(|port| !after.contains_key(port)).copied().collect();
    }
}

/// The cluster's ranges, and the cluster IPs and node ports that are allocated in them.
///
/// A *ledger* is the set of allocated addresses, or of allocated ports. Both ledgers are only in memory, and are rebuilt from the stored
/// objects.
#[derive(Debug, Clone)]
pub struct Allocations {
    /// Cluster IPs.
    pub addresses: AddressLedger,
    /// Node ports.
    pub ports: PortLedger,
    /// The IP families that Services may have.
    pub families: ClusterFamilies,
}

impl Allocations {
    /// Creates allocations that use the given port ledger and have no address ranges yet.
    pub fn new(families: ClusterFamilies, ports: PortLedger) -> Self {
        Self { addresses: AddressLedger::new(), ports, families }
    }

    /// Whether the value is allocated.
    pub fn contains(&self, value: Value) -> bool {
        match value {
            Value::Address(address) => self.addresses.contains(address),
            Value::Port(port) => self.ports.contains(port),
        }
    }

    /// Whether the value is in a range from which it can be allocated, even if it is allocated.
    pub(crate) fn is_usable(&self, value: Value) -> bool {
        match value {
            Value::Address(address) => self.addresses.is_usable(address),
            Value::Port(port) => self.ports.check_range(port.into()).is_ok(),
        }
    }

    /// Plans a Service that is about to be created, and fills in `clusterIP`, `clusterIPs`, `ipFamilies`, `ipFamilyPolicy`, node
    /// ports and `healthCheckNodePort`.
    ///
    /// The Service must have been defaulted, but need not be valid. If the Service is rejected, it is left unchanged.
    pub fn plan_create(
        &self,
        service: &mut Service,
        rng: &mut impl Rng,
        options: PlanOptions,
    ) -> Result<Plan, PlanError> {
        self.plan_create_from(service, &mut WholeRanges(rng), options)
    }

    /// Like [`Self::plan_create`], with values from a [`Source`], such as a pool.
    pub fn plan_create_from(
        &self,
        service: &mut Service,
        source: &mut impl Source,
        options: PlanOptions,
    ) -> Result<Plan, PlanError> {
        self.plan(None, service, source, options.mode())
    }

    /// Plans an update of `old` to `new`, and fills in `new` as [`Self::plan_create`] does.
    ///
    /// First call `service_api::service::prepare_update`, which copies values from `old` if `new` omits them.
    ///
    /// ```
    /// use k8s_openapi::api::core::v1::Service;
    /// use service_allocators::{Allocations, ClusterFamilies, Family, PlanOptions, PortLedger, PortSharing, RangeState};
    /// use service_api::service;
    ///
    /// let ports = PortLedger::new("30000-32767".parse()?, PortSharing::WithinService);
    /// let mut allocations = Allocations::new(ClusterFamilies::single(Family::V4), ports);
    /// allocations.addresses.set_range("kubernetes", &["10.96.0.0/24".parse()?], RangeState::Ready)?;
    /// let manifest = |policy: &str| {
    ///     serde_json::from_value::<Service>(serde_json::json!({
    ///         "metadata": {"namespace": "shop", "name": "web"},
    ///         "spec": {"type": "LoadBalancer", "externalTrafficPolicy": policy, "ports": [{"port": 80}]},
    ///     }))
    /// };
    /// let mut old = manifest("Cluster")?;
    /// let plan = allocations.plan_create(&mut old, &mut rand::rng(), PlanOptions::default())?;
    /// allocations.commit(&plan);
    ///
    /// // The policy `Local` needs a health check node port. The cluster IP and the node port stay.
    /// let mut new = manifest("Local")?;
    /// service::prepare_update(&mut new, &old);
    /// let plan = allocations.plan_update(&old, &mut new, &mut rand::rng(), PlanOptions::default())?;
    /// allocations.commit(&plan);
    ///
    /// assert_eq!(plan.take_ports.len(), 1);
    /// assert_eq!(service::spec_of(&new).health_check_node_port, Some(plan.take_ports[0].port.into()));
    /// assert!(plan.take_addresses.is_empty() && plan.release_ports.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn plan_update(
        &self,
        old: &Service,
        new: &mut Service,
        rng: &mut impl Rng,
        options: PlanOptions,
    ) -> Result<Plan, PlanError> {
        self.plan_update_from(old, new, &mut WholeRanges(rng), options)
    }

    /// Like [`Self::plan_update`], with values from a [`Source`], such as a pool.
    pub fn plan_update_from(
        &self,
        old: &Service,
        new: &mut Service,
        source: &mut impl Source,
        options: PlanOptions,
    ) -> Result<Plan, PlanError> {
        self.plan(Some(old), new, source, options.mode())
    }

    /// Plans a create, or an update of `old`. It works on a copy of the spec, so that an error leaves `new` unchanged.
    fn plan(
        &self,
        old: Option<&Service>,
        new: &mut Service,
        source: &mut impl Source,
        mode: PlanMode,
    ) -> Result<Plan, PlanError> {
        let mut spec = new.spec.clone().unwrap_or_default();
        let mut plan = Plan::empty(ServiceKey::of(old.unwrap_or(new)));
        self.plan_addresses_with_mode(mode, &mut plan, old.map(spec_of), &mut spec, source)?;
        self.plan_ports_with_mode(mode, &mut plan, old.map(spec_of), &mut spec, source)?;
        new.spec = Some(spec);
        Ok(if mode == PlanMode::DryRun { Plan::empty(plan.service) } else { plan })
    }

    /// Adds only the cluster IPs of a create or update to `plan`. After an error, `new` may be partly filled in.
    pub fn plan_addresses(
        &self,
        plan: &mut Plan,
        old: Option<&ServiceSpec>,
        new: &mut ServiceSpec,
        source: &mut impl Source,
        options: PlanOptions,
    ) -> Result<(), PlanError> {
        self.plan_addresses_with_mode(options.mode(), plan, old, new, source)
    }

    /// Adds only the node ports of a create or update to `plan`. After an error, `new` may be partly filled in.
    pub fn plan_ports(
        &self,
        plan: &mut Plan,
        old: Option<&ServiceSpec>,
        new: &mut ServiceSpec,
        source: &mut impl Source,
        options: PlanOptions,
    ) -> Result<(), PlanError> {
        self.plan_ports_with_mode(options.mode(), plan, old, new, source)
    }

    fn plan_addresses_with_mode(
        &self,
        mode: PlanMode,
        plan: &mut Plan,
        old: Option<&ServiceSpec>,
        new: &mut ServiceSpec,
        source: &mut impl Source,
    ) -> Result<(), PlanError> {
        families::fill_in(new, old, self.families).map_err(PlanError::Invalid)?;
        let mut planner = AddressPlanner { allocations: self, source, mode, service: plan.service.name() };
        let changes = match old {
            Some(old) => planner.update(old, new)?,
            None => planner.create(new)?,
        };
        plan.take_addresses = changes.allocated;
        plan.release_addresses = changes.released;
        Ok(())
    }

    fn plan_ports_with_mode(
        &self,
        mode: PlanMode,
        plan: &mut Plan,
        old: Option<&ServiceSpec>,
        new: &mut ServiceSpec,
        source: &mut impl Source,
    ) -> Result<(), PlanError> {
        let mut claims = PortClaims::new(&self.ports, &plan.service, old.is_some(), new, source, mode);
        match old {
            Some(old) => node_ports::update(old, new, &mut claims)?,
            None => node_ports::create(new, &mut claims)?,
        }
        plan.set_ports(&old.map_or_default(spec::held_ports), &spec::held_ports(new));
        Ok(())
    }

    /// Plans the deletion of `old`, which releases all of its values.
    pub fn plan_delete(&self, old: &Service) -> Plan {
        let mut plan = Plan::empty(ServiceKey::of(old));
        plan.release_addresses = spec::held_addresses(spec_of(old));
        plan.set_ports(&spec::held_ports(spec_of(old)), &BTreeMap::new());
        plan
    }

    /// Applies a plan. Applying it twice has the same effect as applying it once.
    pub fn commit(&mut self, plan: &Plan) {
        for &address in &plan.release_addresses {
            self.addresses.remove(address);
        }
        for &address in &plan.take_addresses {
            self.addresses.insert(address);
        }
        for &port in &plan.release_ports {
            self.ports.release(port, &plan.service);
        }
        for claim in &plan.take_ports {
            self.ports.hold(claim.port, &plan.service, claim.protocols);
        }
    }

    /// Allocates the values of a stored Service, as a process does when it starts. It is not an error if a value is already
    /// allocated; [`crate::audit()`] finds such conflicts.
    pub fn insert_existing(&mut self, service: &Service) {
        let spec = spec_of(service);
        for address in spec::held_addresses(spec) {
            self.addresses.insert(address);
        }
        self.follow_ports(None, Some(service));
    }

    /// Applies a stored change of a Service's ports from `old` to `new`, for callers that watch objects.
    ///
    /// `None` stands for a Service that does not exist. This method ignores addresses. Apply the changes of IPAddress objects instead, with
    /// [`AddressLedger::insert`] and [`AddressLedger::remove`].
    pub fn follow_ports(&mut self, old: Option<&Service>, new: Option<&Service>) {
        let Some(service) = new.or(old) else { return };
        self.commit(&Self::port_changes(service, old, new));
    }

    /// Returns a plan with the ports that are allocated and released when a Service changes from `old` to `new`. `service` supplies only
    /// the namespace and name.
    pub fn port_changes(service: &Service, old: Option<&Service>, new: Option<&Service>) -> Plan {
        let held = |service: Option<&Service>| service.map(spec_of).map_or_default(spec::held_ports);
        let mut plan = Plan::empty(ServiceKey::of(service));
        plan.set_ports(&held(old), &held(new));
        plan
    }
}

#[cfg(test)]
mod tests;
