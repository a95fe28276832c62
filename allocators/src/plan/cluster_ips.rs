//! Plans the cluster IPs of one Service: one address for each entry of `ipFamilies`, in the same order.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::ServiceSpec;
use service_api::errors::invalid;
use service_api::service::{cluster_ips, families, is_headless, needs_cluster_ip, stored_cluster_ips};

use super::{Allocations, PlanMode, Source};
use crate::error::{AddressError, ChoiceError, FailureCause, PlanError};
use crate::families::is_unchanged_prefer_dual_stack;
use crate::prefix::Family;
use crate::spec;
use crate::value::Value;

/// The addresses that a create or update allocates and releases.
#[derive(Default)]
pub(super) struct AddressChanges {
    pub(super) allocated: Vec<IpAddr>,
    pub(super) released: Vec<IpAddr>,
}

impl AddressChanges {
    fn releasing(addresses: impl IntoIterator<Item = IpAddr>) -> Self {
        Self { allocated: Vec::new(), released: addresses.into_iter().collect() }
    }
}

/// Plans the cluster IPs of a Service whose IP families are already filled in.
pub(super) struct AddressPlanner<'a, S> {
    pub(super) allocations: &'a Allocations,
    pub(super) source: &'a mut S,
    pub(super) mode: PlanMode,
    /// The name of the Service, for error messages.
    pub(super) service: &'a str,
}

impl<S: Source> AddressPlanner<'_, S> {
    /// Plans a new Service. A headless Service and an ExternalName get no address.
    pub(super) fn create(&mut self, spec: &mut ServiceSpec) -> Result<AddressChanges, PlanError> {
        self.add_addresses(spec, 0)
    }

    /// Plans an update. A cluster IP cannot change, so an update can only add or release an address. Validation rejects the other changes
    /// afterwards.
    pub(super) fn update(
        &mut self,
        old: &ServiceSpec,
        new: &mut ServiceSpec,
    ) -> Result<AddressChanges, PlanError> {
        if is_unchanged_prefer_dual_stack(old, new) {
            return Ok(AddressChanges::default());
        }
        if !needs_cluster_ip(old) {
            return self.create(new);
        }
        if is_headless(old) || !needs_cluster_ip(new) {
            return Ok(AddressChanges::releasing(spec::held_addresses(old)));
        }
        let stored = stored_cluster_ips(old).len();
        // A pending Service was stored without some of its addresses, which a controller has yet to allocate.
        let is_pending = stored < families(old).len();
        if is_pending {
            return self.add_addresses(new, stored);
        }
        match (families(old).len(), families(new).len()) {
            // The update tries to make the Service headless, which validation rejects afterwards. A headless Service may list two
            // families even in a single-stack cluster, where the second family has no address to allocate.
            (1, 2) if is_headless(new) && !self.allocations.families.is_dual() => {
                Ok(AddressChanges::default())
            }
            (1, 2) => self.fill_in(new, 1),
            (2, 1) => Ok(AddressChanges::releasing(spec::held_addresses(old).into_iter().skip(1))),
            _ => Ok(AddressChanges::default()),
        }
    }

    /// Gives the Service an address for each of its families, skipping the first `kept` families. Does nothing for a headless Service or
    /// an ExternalName.
    pub(super) fn add_addresses(
        &mut self,
        spec: &mut ServiceSpec,
        kept: usize,
    ) -> Result<AddressChanges, PlanError> {
        if spec::holds_addresses(spec) { self.fill_in(spec, kept) } else { Ok(AddressChanges::default()) }
    }

    /// Checks the requested entries of `clusterIPs` and chooses the missing entries. The first `kept` entries are left as they are.
    fn fill_in(&mut self, spec: &mut ServiceSpec, kept: usize) -> Result<AddressChanges, PlanError> {
        let families: Vec<Family> = families(spec).iter().filter_map(|name| Family::parse(name)).collect();
        let mut ips = cluster_ips(spec).to_vec();
        ips.resize(ips.len().max(families.len()), String::new());
        // The requests are checked first, because a mistake in a request is more useful to report than a full range.
        for requested in ips.iter().skip(kept).filter(|ip| !ip.is_empty()) {
            self.check_request(requested)
                .map_err(|error| self.invalid_request_error(requested, &ips, &error))?;
        }
        let mut changes = AddressChanges::default();
        for (ip, family) in ips.iter_mut().zip(families).skip(kept) {
            if !ip.is_empty() {
                changes.allocated.extend(spec::address(ip));
            } else if let Some(chosen) = self.choose(family)? {
                *ip = chosen.to_string();
                changes.allocated.push(chosen);
            }
        }
        ips.retain(|ip| !ip.is_empty());
        spec.cluster_ip = ips.first().cloned();
        spec.cluster_ips = (!ips.is_empty()).then_some(ips);
        Ok(changes)
    }

    /// Checks that a requested address is in a ready ServiceCIDR, is free, and is allowed for this Service by the pools.
    fn check_request(&self, requested: &str) -> Result<(), AddressError> {
        let address = spec::address(requested).ok_or(AddressError::MismatchedNetwork)?;
        if !self.source.checks_request(Value::Address(address)) {
            return Ok(());
        }
        if self.mode == PlanMode::DryRun {
            self.allocations.addresses.check_dry_run(address)?;
        } else {
            self.allocations.addresses.check(address)?;
        }
        self.source.admit_address(address)
    }

    /// Chooses a free address. Returns `None` if a controller chooses it later.
    fn choose(&mut self, family: Family) -> Result<Option<IpAddr>, PlanError> {
        let ledger = &self.allocations.addresses;
        let chosen = match self.mode {
            PlanMode::Allocate => self.source.choose_address(ledger, family),
            PlanMode::DryRun => ledger.placeholder(family).map_err(ChoiceError::from),
            PlanMode::RequestsOnly => return Ok(None),
        };
        chosen.map(Some).map_err(|error| self.exhaustion_error(family, error))
    }

    /// The validation error for a requested address, which is one of `ips`.
    fn invalid_request_error(&self, requested: &str, ips: &[String], error: &AddressError) -> PlanError {
        let ranges = match (error, spec::address(requested)) {
            (AddressError::MismatchedNetwork, Some(address)) => {
                self.allocations.addresses.describe_mismatch(address)
            }
            _ => String::new(),
        };
        let detail = format!("failed to allocate IP {requested}: {error}{ranges}");
        PlanError::Invalid(vec![invalid("spec.clusterIPs", ips, detail)].into())
    }

    /// The error to return when no address could be chosen. It says how full the ranges are.
    fn exhaustion_error(&self, family: Family, error: ChoiceError<AddressError>) -> PlanError {
        let ChoiceError { cause, details } = error;
        let details = details.unwrap_or_else(|| match cause {
            AddressError::Full => {
                format!("{cause}{}", self.allocations.addresses.describe_exhaustion(family))
            }
            _ => cause.to_string(),
        });
        PlanError::Internal {
            message: format!("failed to allocate a serviceIP for Service {:?}: {details}", self.service),
            cause: FailureCause::Address(family, cause),
        }
    }
}
