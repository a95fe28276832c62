//! The warnings about a Service's health checks, and the Events that report when a warning no longer applies.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use service_controllers_runtime::report::words::few;

use super::coverage::{Check, Coverage, NAMESPACE_LIMIT};
use super::{Overall, Plan};
use crate::annotation::{HEALTH_CHECK, HealthCheck, InvalidCheck};
use crate::slice::{Slice, address, endpoints, takes_traffic};

const SOME_FAIL: &str = "EndpointUnhealthy";
const ALL_FAIL: &str = "AllEndpointsUnhealthy";
const INEFFECTIVE: &str = "HealthCheckIneffective";
const INVALID: &str = "InvalidHealthCheck";
const NOT_ALLOWED: &str = "HealthCheckAddressNotAllowed";
const LIMITED: &str = "HealthCheckLimited";
const IMPOSSIBLE: &str = "HealthCheckImpossible";

/// The Event that is emitted when none of these `warnings` applies to a slice any more.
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
pub(crate) struct Notice {
    pub(crate) object: Reference,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

pub(super) fn of_annotated_service(service: &Reference) -> Notice {
    let message = format!(
        "the annotation {HEALTH_CHECK} is ignored on a Service; put it on the Service's hand-written EndpointSlices"
    );
    Notice { object: service.clone(), reason: INVALID, message }
}

/// `slices` are all slices of the Service, and `covered` are the slices that have a health check or leftovers of a removed check.
pub(super) fn of_slice(
    coverage: &Coverage<'_>,
    overall: Overall,
    slices: &[&Slice],
    covered: &[Coverage<'_>],
) -> Vec<Notice> {
    match &coverage.check {
        Check::Absent => Vec::new(),
        Check::Invalid(error) => invalid(coverage, error),
        Check::Limited => refused(coverage).into_iter().chain([limited(coverage)]).collect(),
        Check::Running(check) => {
            let own = [refused(coverage), unsent(coverage), failing(coverage, check, overall)];
            let removes_endpoints = overall == Overall::SomeWork || !check.fails_open;
            let others = slices.iter().filter(|_| removes_endpoints);
            own.into_iter()
                .flatten()
                .chain(others.filter_map(|other| overridden(coverage, other, covered)))
                .collect()
        }
    }
}

fn on_slice(coverage: &Coverage<'_>, reason: &'static str, message: String) -> Notice {
    Notice { object: Reference::new(Kind::EndpointSlice, &coverage.object.metadata), reason, message }
}

/// A mirrored slice inherits the annotation from its Endpoints object, so that object gets the warning too.
fn invalid(coverage: &Coverage<'_>, error: &InvalidCheck) -> Vec<Notice> {
    let message = format!("the annotation {HEALTH_CHECK} is ignored: {error}");
    let owners = coverage.object.metadata.owner_references.iter().flatten();
    let mut warnings: Vec<Notice> = owners
        .filter(|owner| coverage.slice.is_mirror && owner.kind == "Endpoints")
        .map(|owner| Reference { kind: Kind::Endpoints, name: owner.name.clone(), uid: owner.uid.clone() })
        .map(|object| Notice { object, reason: INVALID, message: message.clone() })
        .collect();
    let unready = endpoints(coverage.object).iter().filter(|endpoint| !takes_traffic(endpoint));
    let unready: Vec<String> = unready.filter_map(address).map(|address| address.to_string()).collect();
    let effect = if unready.is_empty() || matches!(error, InvalidCheck::Managed(_)) {
        String::new()
    } else {
        format!(
            "; until it is corrected or removed, these endpoints stay unready: {}",
            few(unready.into_iter())
        )
    };
    warnings.push(on_slice(coverage, INVALID, format!("{message}{effect}")));
    warnings
}

fn refused(coverage: &Coverage<'_>) -> Option<Notice> {
    let named = coverage.refused.iter().map(|(address, refusal)| format!("{address} {refusal}"));
    (!coverage.refused.is_empty())
        .then(|| on_slice(coverage, NOT_ALLOWED, format!("not probed: {}", few(named))))
}

fn limited(coverage: &Coverage<'_>) -> Notice {
    let message = format!(
        "not probed: the namespace would exceed {NAMESPACE_LIMIT} endpoints or probes in 10 s; raise periodSeconds, or \
         check fewer endpoints"
    );
    on_slice(coverage, LIMITED, message)
}

fn unsent(coverage: &Coverage<'_>) -> Option<Notice> {
    let error = coverage.endpoints.values().find_map(|health| health.local_error)?;
    let affected = coverage.endpoints.iter().filter(|(_, health)| health.local_error.is_some());
    let named: Vec<String> = affected.map(|(address, _)| address.to_string()).collect();
    Some(on_slice(coverage, IMPOSSIBLE, format!("not probed, because {error}: {}", few(named.into_iter()))))
}

fn failing(coverage: &Coverage<'_>, check: &HealthCheck, overall: Overall) -> Option<Notice> {
    let named: Vec<String> = coverage
        .failures()
        .map(|(address, failure)| format!("{} ({failure})", SocketAddr::new(address, check.port)))
        .collect();
    let (reason, effect) = match overall {
        Overall::AllFail if check.fails_open => (ALL_FAIL, "all endpoints fail, so they stay ready"),
        Overall::AllFail => (ALL_FAIL, "all endpoints fail, and failOpen is false"),
        _ => (SOME_FAIL, "the health check failed"),
    };
    (!named.is_empty()).then(|| on_slice(coverage, reason, format!("{effect}: {}", few(named.into_iter()))))
}

/// Proxies use an address if any slice lists it as ready, so an unchecked copy in `other` keeps a failed endpoint in use.
fn overridden(coverage: &Coverage<'_>, other: &Slice, covered: &[Coverage<'_>]) -> Option<Notice> {
    let shares_port = other.port_names.iter().any(|name| coverage.slice.port_names.contains(name));
    let is_checked =
        covered.iter().any(|one| one.slice.name == other.name && matches!(one.check, Check::Running(_)));
    if !shares_port || is_checked {
        return None;
    }
    let has_failed = |address| coverage.health(address).is_some_and(|health| health.failure.is_some());
    let kept: Vec<String> =
        other.ready_inside.iter().filter(|address| has_failed(**address)).map(ToString::to_string).collect();
    if kept.is_empty() {
        return None;
    }
    let remedy = if other.is_mirror {
        "delete the Service's Endpoints object, which that slice mirrors"
    } else {
        "remove them from that slice, or give it a health check too"
    };
    let message = format!(
        "failed endpoints still get traffic, because EndpointSlice {} lists them as ready: {}; {remedy}",
        other.name,
        few(kept.into_iter())
    );
    Some(on_slice(coverage, INEFFECTIVE, message))
}

/// The Events of type `Normal` for the slices whose warnings have ended since `before`.
pub(crate) fn resolved(before: &BTreeSet<Notice>, plan: &Plan) -> Vec<Notice> {
    let mut notices = Vec::new();
    for slice in &plan.slices {
        for Resolution { warnings, reason, message } in RESOLUTIONS {
            let is_of_slice =
                |warning: &Notice| warning.object == *slice && warnings.contains(&warning.reason);
            if before.iter().any(is_of_slice) && !plan.warnings.iter().any(is_of_slice) {
                notices.push(Notice { object: slice.clone(), reason, message: message.to_owned() });
            }
        }
    }
    notices
}
