//! Decides for one Service which endpoints to probe, which conditions to write, and what to report. This module does no I/O.

mod conditions;
mod coverage;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use service_client::text::Text;

use self::conditions::DesiredConditions;
pub(crate) use self::conditions::SlicePatch;
use self::coverage::{Check, CheckedSlice};
pub(crate) use self::warnings::{EventContent, Kind, Reference, resolved};
use crate::health::addresses::Addresses;
use crate::health::annotation::HealthCheck;
use crate::health::results::{Failure, Health};
use crate::health::slice::Slice;

/// Everything that a plan depends on.
pub(crate) struct Input<'a> {
    /// All slices of the Service.
    pub(crate) slices: Vec<&'a Slice>,
    /// Set if the Service has the health check annotation by mistake. The annotation works only on slices.
    pub(crate) annotated_service: Option<&'a Reference>,
    pub(crate) addresses: &'a Addresses,
    /// The state of the endpoints that are already being probed.
    pub(crate) health: BTreeMap<ProbeKey, Health>,
    /// The load (probes in 10 s) of the other Services in the namespace. Each namespace has a limit on its total load.
    pub(crate) load_of_others: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The probes that should run.
    pub(crate) probes: BTreeMap<ProbeKey, Probe>,
    /// How much of the namespace's limit these probes use.
    pub(crate) load: usize,
    /// Whether a slice is not probed because of that limit.
    pub(crate) is_limited: bool,
    pub(crate) patches: Vec<SlicePatch>,
    /// The warnings that apply now, whether or not they have been emitted before.
    pub(crate) warnings: BTreeSet<EventContent>,
    pub(crate) unhealthy: Vec<(IpAddr, Failure)>,
    /// The slices for which the end of a warning is reported. A failed endpoint that may not be probed any more has not recovered.
    slices: Vec<Reference>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProbeKey {
    pub(crate) slice: Text,
    pub(crate) address: IpAddr,
}

#[derive(Debug)]
pub(crate) struct Probe {
    pub(crate) check: Arc<HealthCheck>,
    /// The initial state, in case a new task has to be started for this probe.
    pub(crate) health: Health,
}

pub(crate) fn plan(input: &Input<'_>) -> Plan {
    let checked_slices = coverage::of_service(input);
    let unchecked = families_with_unchecked_endpoints(&input.slices, &checked_slices);
    let mut plan = Plan::default();
    for checked in &checked_slices {
        let family_health = FamilyHealth::of(&checked.slice.address_type, &checked_slices, &unchecked);
        plan.probes.extend(checked.probes());
        plan.load += checked.load();
        plan.is_limited |= matches!(checked.check, Check::Limited);
        plan.patches.extend(conditions::patch(checked, |address| {
            desired_conditions(checked, address, family_health)
        }));
        plan.warnings.extend(warnings::of_slice(checked, family_health, &input.slices, &checked_slices));
        plan.unhealthy.extend(checked.failures());
        if conditions::held_out(checked).is_empty() {
            plan.slices.push(Reference::new(Kind::EndpointSlice, &checked.object.metadata));
        }
    }
    plan.warnings.extend(input.annotated_service.map(warnings::of_annotated_service));
    plan
}

/// The conditions that an endpoint should have.
fn desired_conditions(
    checked: &CheckedSlice<'_>,
    address: IpAddr,
    family_health: FamilyHealth,
) -> DesiredConditions {
    let (check, health) = match (&checked.check, checked.health(address)) {
        (Check::Running(check), Some(health)) => (check, health),
        // A typo in the annotation must not send traffic to endpoints that are known to be dead.
        (Check::Invalid(_), _) => return DesiredConditions::Unchanged,
        _ if checked.may_not_probe(address) => return DesiredConditions::Unprobed,
        _ => return DesiredConditions::Original,
    };
    // `fails_open` means that if all endpoints fail, they all stay in service.
    match family_health {
        FamilyHealth::AllFail if check.fails_open => DesiredConditions::Passed,
        FamilyHealth::Undecided if check.fails_open => DesiredConditions::Unchanged,
        _ if health.is_healthy => DesiredConditions::Passed,
        _ => DesiredConditions::Failed,
    }
}

/// The address types for which the Service has a ready endpoint that no check covers.
fn families_with_unchecked_endpoints<'a>(
    slices: &[&'a Slice],
    checked_slices: &[CheckedSlice<'_>],
) -> BTreeSet<&'a str> {
    let probed: BTreeSet<IpAddr> =
        checked_slices.iter().flat_map(CheckedSlice::probed).map(|(address, _)| address).collect();
    let has_unchecked = |slice: &Slice| {
        slice.has_ready_outside_cidrs || slice.ready_in_cidrs.iter().any(|address| !probed.contains(address))
    };
    slices.iter().filter(|slice| has_unchecked(slice)).map(|slice| &*slice.address_type).collect()
}

/// The state of all of a Service's endpoints of one IP family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FamilyHealth {
    /// Every probed endpoint has failed its check.
    AllFail,
    /// More probes are needed to choose between the other two states. Conditions that are written in this state might have to be
    /// reverted a moment later.
    Undecided,
    /// A healthy endpoint has passed its last probe, or a ready endpoint is unchecked.
    SomeHealthy,
}

impl FamilyHealth {
    /// The healthiest endpoint determines the state. A terminating endpoint counts too: if it passes its probe, the network path from the
    /// controller to the endpoints works.
    fn of(address_type: &str, checked_slices: &[CheckedSlice<'_>], unchecked: &BTreeSet<&str>) -> Self {
        if unchecked.contains(address_type) {
            return Self::SomeHealthy;
        }
        let of_family = checked_slices.iter().filter(|checked| checked.slice.address_type == address_type);
        let states = of_family.flat_map(CheckedSlice::probed).map(|(_, health)| match health {
            Health { is_healthy: true, last_passed: true, .. } => Self::SomeHealthy,
            Health { failure: Some(_), .. } => Self::AllFail,
            _ => Self::Undecided,
        });
        states.max().unwrap_or(Self::AllFail)
    }
}
