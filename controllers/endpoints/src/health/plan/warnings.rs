//! The warnings about a Service's health checks, and the Events that report when a warning no longer applies.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use service_controller::report::words::few as short_list;

use super::conditions::held_out;
use super::coverage::{Check, CheckedSlice, NAMESPACE_LIMIT};
use super::{FamilyHealth, Plan};
use crate::health::annotation::{HEALTH_CHECK, HealthCheck, InvalidCheck};
use crate::health::slice::{Slice, address, endpoints, takes_traffic};

const SOME_FAIL: &str = "EndpointUnhealthy";
const ALL_FAIL: &str = "AllEndpointsUnhealthy";
const INEFFECTIVE: &str = "HealthCheckIneffective";
const INVALID: &str = "InvalidHealthCheck";
const NOT_ALLOWED: &str = "HealthCheckAddressNotAllowed";
const LIMITED: &str = "HealthCheckLimited";
const IMPOSSIBLE: &str = "HealthCheckImpossible";

/// An Event that reports the end of a problem. It is emitted once a slice is free of all the listed `warnings`.
struct Resolution {
    warnings: &'static [&'static str],
    reason: &'static str,
    message: &'static str,
}

const RESOLUTIONS: [Resolution; 2] = [
    Resolution {
        warnings: &[SOME_FAIL, ALL_FAIL],
        reason: "EndpointsHealthy",
        message: "the failed endpoints have recovered, or are no longer checked",
    },
    Resolution {
        warnings: &[NOT_ALLOWED, LIMITED, IMPOSSIBLE],
        reason: "HealthCheckResumed",
        message: "no endpoint is excluded from a health check any more",
    },
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    EndpointSlice,
    Endpoints,
    Service,
}

/// An object in the Service's namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reference {
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) uid: String,
}

impl Reference {
    pub(crate) fn new(kind: Kind, metadata: &ObjectMeta) -> Self {
        Self {
            kind,
            name: metadata.name.clone().unwrap_or_default(),
            uid: metadata.uid.clone().unwrap_or_default(),
        }
    }
}

/// The content of an Event.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EventContent {
    pub(crate) object: Reference,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

pub(super) fn of_annotated_service(service: &Reference) -> EventContent {
    let message = format!(
        "the annotation {HEALTH_CHECK} is ignored on a Service; put it on the Service's hand-written EndpointSlices"
    );
    EventContent { object: service.clone(), reason: INVALID, message }
}

/// Returns the warnings about the slice `checked`. `slices` are all slices of the Service. `checked_slices` are the slices that have a
/// health check, or still have this controller's metadata from a removed check.
pub(super) fn of_slice(
    checked: &CheckedSlice<'_>,
    family_health: FamilyHealth,
    slices: &[&Slice],
    checked_slices: &[CheckedSlice<'_>],
) -> Vec<EventContent> {
    match &checked.check {
        Check::Absent => Vec::new(),
        Check::Invalid(error) => invalid_check_warnings(checked, error),
        Check::Limited => refusal_warning(checked).into_iter().chain([limit_warning(checked)]).collect(),
        Check::Running(check) => {
            let of_this_slice = [
                refusal_warning(checked),
                unsent_warning(checked),
                failure_warning(checked, check, family_health),
            ];
            let removes_endpoints = family_health == FamilyHealth::SomeHealthy || !check.fails_open;
            let others = slices.iter().filter(|_| removes_endpoints);
            of_this_slice
                .into_iter()
                .flatten()
                .chain(others.filter_map(|other| unchecked_copy_warning(checked, other, checked_slices)))
                .collect()
        }
    }
}

fn on_slice(checked: &CheckedSlice<'_>, reason: &'static str, message: String) -> EventContent {
    EventContent { object: Reference::new(Kind::EndpointSlice, &checked.object.metadata), reason, message }
}

/// A mirrored slice inherits the annotation from its Endpoints object, so that object gets the warning too.
fn invalid_check_warnings(checked: &CheckedSlice<'_>, error: &InvalidCheck) -> Vec<EventContent> {
    let message = format!("the annotation {HEALTH_CHECK} is ignored: {error}");
    let owners = checked.object.metadata.owner_references.iter().flatten();
    let mut warnings: Vec<EventContent> = owners
        .filter(|owner| checked.slice.is_mirror && owner.kind == "Endpoints")
        .map(|owner| Reference { kind: Kind::Endpoints, name: owner.name.clone(), uid: owner.uid.clone() })
        .map(|object| EventContent { object, reason: INVALID, message: message.clone() })
        .collect();
    let unready = endpoints(checked.object).iter().filter(|endpoint| !takes_traffic(endpoint));
    let unready: Vec<String> = unready.filter_map(address).map(|address| address.to_string()).collect();
    let effect = if unready.is_empty() || matches!(error, InvalidCheck::Managed(_)) {
        String::new()
    } else {
        format!(
            "; until the annotation is corrected or removed, these endpoints stay unready: {}",
            short_list(unready.into_iter())
        )
    };
    warnings.push(on_slice(checked, INVALID, format!("{message}{effect}")));
    warnings
}

fn refusal_warning(checked: &CheckedSlice<'_>) -> Option<EventContent> {
    let descriptions = checked.refused.iter().map(|(address, rejection)| format!("{address} {rejection}"));
    (!checked.refused.is_empty()).then(|| {
        on_slice(
            checked,
            NOT_ALLOWED,
            format!("not probed: {}{}", short_list(descriptions), effect_of_not_probing(checked)),
        )
    })
}

fn limit_warning(checked: &CheckedSlice<'_>) -> EventContent {
    let message = format!(
        "not probed: the namespace would exceed {NAMESPACE_LIMIT} checked endpoints or {NAMESPACE_LIMIT} probes in 10 s; \
         raise periodSeconds, or check fewer endpoints{}",
        effect_of_not_probing(checked)
    );
    on_slice(checked, LIMITED, message)
}

fn effect_of_not_probing(checked: &CheckedSlice<'_>) -> String {
    let failed = held_out(checked);
    if failed.is_empty() {
        return String::new();
    }
    let failed = short_list(failed.iter().map(ToString::to_string));
    format!("; until they pass a probe or the annotation is removed, these endpoints stay unready: {failed}")
}

fn unsent_warning(checked: &CheckedSlice<'_>) -> Option<EventContent> {
    let error = checked.endpoints.values().find_map(|health| health.local_error)?;
    let affected = checked.endpoints.iter().filter(|(_, health)| health.local_error.is_some());
    let descriptions: Vec<String> = affected.map(|(address, _)| address.to_string()).collect();
    Some(on_slice(
        checked,
        IMPOSSIBLE,
        format!("not probed, because {error}: {}", short_list(descriptions.into_iter())),
    ))
}

fn failure_warning(
    checked: &CheckedSlice<'_>,
    check: &HealthCheck,
    family_health: FamilyHealth,
) -> Option<EventContent> {
    let descriptions: Vec<String> = checked
        .failures()
        .map(|(address, failure)| format!("{} ({failure})", SocketAddr::new(address, check.port)))
        .collect();
    let (reason, effect) = match family_health {
        FamilyHealth::AllFail if check.fails_open => (ALL_FAIL, "all endpoints fail, so they stay ready"),
        FamilyHealth::AllFail => (ALL_FAIL, "all endpoints fail, and failOpen is false"),
        _ => (SOME_FAIL, "the health check failed"),
    };
    (!descriptions.is_empty())
        .then(|| on_slice(checked, reason, format!("{effect}: {}", short_list(descriptions.into_iter()))))
}

/// Warns if `other` has no health check and lists a failed endpoint of `checked` as ready. That endpoint still gets traffic, because
/// proxies use an address if any slice lists it as ready.
fn unchecked_copy_warning(
    checked: &CheckedSlice<'_>,
    other: &Slice,
    checked_slices: &[CheckedSlice<'_>],
) -> Option<EventContent> {
    let shares_port = other.port_names.iter().any(|name| checked.slice.port_names.contains(name));
    let is_checked = checked_slices
        .iter()
        .any(|candidate| candidate.slice.name == other.name && matches!(candidate.check, Check::Running(_)));
    if !shares_port || is_checked {
        return None;
    }
    let has_failed = |address| checked.health(address).is_some_and(|health| health.failure.is_some());
    let still_ready: Vec<String> = other
        .ready_in_cidrs
        .iter()
        .filter(|address| has_failed(**address))
        .map(ToString::to_string)
        .collect();
    if still_ready.is_empty() {
        return None;
    }
    let remedy = if other.is_mirror {
        "delete the Service's Endpoints object, which that slice mirrors"
    } else {
        "remove those endpoints from that slice, or add a health check to that slice"
    };
    let message = format!(
        "failed endpoints still get traffic, because EndpointSlice {} lists them as ready: {}; {remedy}",
        other.name,
        short_list(still_ready.into_iter())
    );
    Some(on_slice(checked, INEFFECTIVE, message))
}

/// Returns Events of type `Normal` for the slices whose warnings have ended. `before` has the warnings of the previous plan.
pub(crate) fn resolved(before: &BTreeSet<EventContent>, plan: &Plan) -> Vec<EventContent> {
    let mut notices = Vec::new();
    for slice in &plan.slices {
        for Resolution { warnings, reason, message } in RESOLUTIONS {
            let is_of_slice =
                |warning: &EventContent| warning.object == *slice && warnings.contains(&warning.reason);
            if before.iter().any(is_of_slice) && !plan.warnings.iter().any(is_of_slice) {
                notices.push(EventContent { object: slice.clone(), reason, message: message.to_owned() });
            }
        }
    }
    notices
}
