//! Decides which endpoints of a Service are probed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::{Input, Probe, ProbeKey};
use crate::health::addresses::Rejection;
use crate::health::annotation::{HealthCheck, InvalidCheck};
use crate::health::results::{Failure, Health};
use crate::health::slice::{Slice, address, endpoints, takes_traffic};

/// The maximum load of a namespace. The load is the number of probes in 10 s. If an endpoint's period exceeds 10 s, its load is still 1.
pub(super) const NAMESPACE_LIMIT: usize = 10_000;

/// A slice that has a health check, or still has this controller's metadata from a removed check.
pub(super) struct CheckedSlice<'a> {
    pub(super) slice: &'a Slice,
    pub(super) object: &'a Arc<EndpointSlice>,
    pub(super) check: Check,
    /// The endpoints that have a prober (a task that probes the endpoint periodically), and their state.
    pub(super) endpoints: BTreeMap<IpAddr, Health>,
    /// The addresses that must not be probed.
    pub(super) refused: BTreeMap<IpAddr, Rejection>,
}

pub(super) enum Check {
    /// The annotation has been removed.
    Absent,
    Invalid(InvalidCheck),
    /// The check would exceed [`NAMESPACE_LIMIT`].
    Limited,
    Running(Arc<HealthCheck>),
}

/// Decides for each slice of a Service which endpoints are probed. Slices get the namespace's remaining capacity in the order of their
/// names.
pub(super) fn of_service<'a>(input: &Input<'a>) -> Vec<CheckedSlice<'a>> {
    let mut capacity = NAMESPACE_LIMIT.saturating_sub(input.load_of_others);
    let mut checked_slices = Vec::new();
    for slice in &input.slices {
        let Some(object) = &slice.object else { continue };
        let mut checked = CheckedSlice::new(slice, object, input);
        if checked.load() > capacity {
            checked.check = Check::Limited;
            checked.endpoints.clear();
        }
        capacity -= checked.load();
        checked_slices.push(checked);
    }
    checked_slices
}

impl<'a> CheckedSlice<'a> {
    fn new(slice: &'a Slice, object: &'a Arc<EndpointSlice>, input: &Input<'_>) -> Self {
        let check = match HealthCheck::of(object) {
            None => Check::Absent,
            Some(Err(error)) => Check::Invalid(error),
            Some(Ok(check)) => Check::Running(Arc::new(check)),
        };
        let mut checked = Self { slice, object, check, endpoints: BTreeMap::new(), refused: BTreeMap::new() };
        for endpoint in endpoints(object) {
            let Some(address) = address(endpoint) else { continue };
            if let Some(rejection) = input.addresses.rejection(address) {
                checked.refused.insert(address, rejection);
            } else if matches!(checked.check, Check::Running(_)) {
                // A new prober starts from the stored conditions, so that a new leader changes no condition until its own probes have
                // results.
                let current = input.health.get(&checked.key(address)).copied();
                checked.endpoints.insert(address, current.unwrap_or(Health::new(takes_traffic(endpoint))));
            }
        }
        checked
    }

    fn key(&self, address: IpAddr) -> ProbeKey {
        ProbeKey { slice: self.slice.name.clone(), address }
    }

    pub(super) fn load(&self) -> usize {
        let Check::Running(check) = &self.check else { return 0 };
        let weight = usize::try_from(10_u64.div_ceil(check.period.as_secs())).unwrap_or(1);
        self.endpoints.len() * weight
    }

    pub(super) fn probes(&self) -> Vec<(ProbeKey, Probe)> {
        let Check::Running(check) = &self.check else { return Vec::new() };
        let probe = |health: &Health| Probe { check: Arc::clone(check), health: *health };
        self.endpoints.iter().map(|(address, health)| (self.key(*address), probe(health))).collect()
    }

    /// Whether the slice asks for probes of this address, but they are not allowed.
    pub(super) fn may_not_probe(&self, address: IpAddr) -> bool {
        match self.check {
            Check::Limited => true,
            Check::Running(_) => self.refused.contains_key(&address),
            Check::Absent | Check::Invalid(_) => false,
        }
    }

    /// The state of an endpoint, if probes are sent to it.
    pub(super) fn health(&self, address: IpAddr) -> Option<Health> {
        self.endpoints.get(&address).copied().filter(|health| health.local_error.is_none())
    }

    /// The endpoints to which probes are sent.
    pub(super) fn probed(&self) -> impl Iterator<Item = (IpAddr, Health)> {
        self.endpoints.keys().filter_map(|address| Some((*address, self.health(*address)?)))
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = (IpAddr, Failure)> {
        self.probed().filter_map(|(address, health)| Some((address, health.failure?)))
    }
}
