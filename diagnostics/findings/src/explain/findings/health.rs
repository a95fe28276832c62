//! Findings about the health checks of hand-written EndpointSlices: invalid checks, addresses that are not probed, and unhealthy endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use service_api::keys;
use service_controller::report::events::REPEAT_WARNINGS;
use service_endpoints::health::annotation::{HEALTH_CHECK, HealthCheck};
use service_endpoints::health::{Rejection, rejection};

use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::related::{Key, ObjectId};
use crate::explain::report::EventSummary;
use crate::explain::snapshot::Snapshot;
use crate::words::listed;

/// The controller repeats a warning Event at a fixed interval while the fault lasts. An Event still counts as current for this many seconds
/// after that interval, to allow for delays and clock skew.
const EVENT_GRACE_SECONDS: i64 = 300;

/// Returns the findings for each of the Service's slices with the health check annotation.
pub(crate) fn of_service(snapshot: &Snapshot, key: &Key) -> Vec<(ObjectId, Vec<Finding>)> {
    let slices = snapshot.health.of_service.get(key).into_iter().flatten();
    slices
        .map(|name| ObjectId::new("EndpointSlice", &key.0, name))
        .map(|id| (id.clone(), of_slice(snapshot, &id.key)))
        .collect()
}

/// The findings for a health check annotation on the Service or on its Endpoints object, where the annotation has no effect.
pub(crate) fn misplaced(snapshot: &Snapshot, key: &Key) -> Vec<Finding> {
    let mut findings = Vec::new();
    let annotations = snapshot.services.get(key).and_then(|service| service.metadata.annotations.as_ref());
    if annotations.is_some_and(|annotations| annotations.contains_key(HEALTH_CHECK)) {
        let message =
            format!("The annotation {HEALTH_CHECK} is ignored on a Service, so it causes no health checks.");
        findings.push(Code::InvalidHealthCheck.warning(message).with_fix(Fix::AnnotateSlice));
    }
    // A mirrored slice inherits the annotation. If such a slice exists, the finding is reported for the slice instead.
    let names = snapshot.health.of_service.get(key).into_iter().flatten();
    let mut slices = names.filter_map(|name| snapshot.health.slices.get(&(key.0.clone(), name.clone())));
    if snapshot.health.annotated_endpoints.contains(key) && !slices.any(is_mirror) {
        let message = format!(
            "The annotation {HEALTH_CHECK} of Endpoints {} is ignored: only EndpointSlices are checked.",
            key.1
        );
        findings.push(Code::InvalidHealthCheck.warning(message).with_fix(Fix::ConvertEndpoints));
    }
    findings
}

fn label<'a>(slice: &'a EndpointSlice, key: &str) -> Option<&'a str> {
    slice.metadata.labels.as_ref()?.get(key).map(String::as_str)
}

fn is_mirror(slice: &EndpointSlice) -> bool {
    label(slice, keys::MANAGED_BY) == Some(keys::MIRROR_MANAGER)
}

fn addresses(slice: &EndpointSlice) -> impl Iterator<Item = IpAddr> {
    slice.endpoints.iter().flatten().filter_map(|endpoint| endpoint.addresses.first()?.parse().ok())
}

/// Reports other objects that list the addresses of `slice` without a health check. Proxies use an address if any slice lists it as ready,
/// so such a copy keeps a failed endpoint in use.
fn unchecked_copies(snapshot: &Snapshot, key: &Key, slice: &EndpointSlice) -> Vec<Finding> {
    let service = (key.0.clone(), label(slice, keys::SERVICE_NAME).unwrap_or_default().to_owned());
    let checked: BTreeSet<IpAddr> = addresses(slice).collect();
    let has_port = |name: &String| {
        slice.ports.iter().flatten().any(|port| port.name.as_deref().unwrap_or_default() == name)
    };
    let mut copies: BTreeMap<String, BTreeSet<IpAddr>> = BTreeMap::new();
    for (object, unchecked) in snapshot.health.unchecked.get(&service).into_iter().flatten() {
        if unchecked.port_names.iter().any(has_port) {
            let object =
                if unchecked.is_from_endpoints { format!("Endpoints {}", service.1) } else { object.clone() };
            copies
                .entry(object)
                .or_default()
                .extend(unchecked.ready.iter().filter(|address| checked.contains(address)));
        }
    }
    copies.retain(|_, addresses| !addresses.is_empty());
    let finding = |(object, addresses): (String, BTreeSet<IpAddr>)| {
        Code::HealthCheckIneffective.warning(format!(
            "{object} keeps these addresses ready even when they fail the health check of EndpointSlice {}: {}.",
            key.1,
            listed(addresses.iter().map(ToString::to_string))
        ))
    };
    copies.into_iter().map(finding).collect()
}

pub(crate) fn of_slice(snapshot: &Snapshot, key: &Key) -> Vec<Finding> {
    let Some(slice) = snapshot.health.slices.get(key) else { return Vec::new() };
    let name = &key.1;
    if let Some(Err(error)) = HealthCheck::of(slice) {
        let message = format!("The annotation {HEALTH_CHECK} of EndpointSlice {name} is ignored: {error}.");
        let finding = Code::InvalidHealthCheck.warning(message);
        return vec![if is_mirror(slice) { finding.with_fix(Fix::ConvertEndpoints) } else { finding }];
    }
    let endpoints = || slice.endpoints.iter().flatten();
    let cidrs = snapshot.health.cidrs.as_deref();
    let never_probed = addresses(slice).filter_map(|address| {
        let refusal_reason = rejection(address, cidrs.unwrap_or_default())?;
        (cidrs.is_some() || refusal_reason != Rejection::NotAllowed)
            .then(|| format!("{address} {refusal_reason}"))
    });
    let never_probed = listed(never_probed);
    let current_warning = |reasons: &[&str]| current_warning(snapshot, key, slice, reasons);
    let quote_event =
        |event: &EventSummary| format!("EndpointSlice {name}, as of {}: {}.", event.time, event.message);
    let warning_from_event = |reason: &str| {
        current_warning(&[reason, "HealthCheckResumed"])
            .map(|event| Code::EndpointNotProbed.warning(quote_event(event)))
    };

    let mut findings = unchecked_copies(snapshot, key, slice);
    if never_probed.is_empty() {
        findings.extend(warning_from_event("HealthCheckAddressNotAllowed"));
    } else {
        findings.push(
            Code::EndpointNotProbed.warning(format!("EndpointSlice {name}: never probed: {never_probed}.")),
        );
    }
    findings.extend(warning_from_event("HealthCheckLimited"));
    findings.extend(
        warning_from_event("HealthCheckImpossible")
            .map(|finding| finding.with_fix(Fix::RepairHealthControllerPod)),
    );
    let has_unready = endpoints().any(|endpoint| {
        endpoint.conditions.as_ref().is_some_and(|conditions| conditions.ready == Some(false))
    });
    match current_warning(&["EndpointUnhealthy", "AllEndpointsUnhealthy", "EndpointsHealthy"]) {
        // By default, endpoints stay ready if all of them are unhealthy, so their conditions do not show the failure.
        Some(event) if event.reason == "AllEndpointsUnhealthy" => {
            findings.push(Code::AllEndpointsUnhealthy.problem(quote_event(event)));
        }
        Some(event) if has_unready => findings.push(Code::EndpointUnhealthy.warning(quote_event(event))),
        _ => {}
    }
    findings
}

/// The slice's latest Event with one of these reasons, if it is a warning that still applies.
fn current_warning<'a>(
    snapshot: &'a Snapshot,
    key: &Key,
    slice: &EndpointSlice,
    reasons: &[&str],
) -> Option<&'a EventSummary> {
    // A manifest has no UID, and the Events of the slice that it replaces describe an earlier state.
    let uid = slice.metadata.uid.as_deref()?;
    let events = snapshot.health.events.get(key)?.iter();
    let relevant = events.filter(|event| event.slice_uid == uid && reasons.contains(&&*event.details.reason));
    // Event times are whole seconds. An Event's name ends in a timestamp in nanoseconds, so the name breaks ties.
    let event = &relevant.max_by_key(|event| (&event.details.time, &event.name))?.details;
    // If a fault ends while no controller runs, no Event reports the recovery. The warning is then no longer repeated, so an old warning
    // does not count.
    let age = snapshot.now - event.time.parse::<k8s_openapi::jiff::Timestamp>().ok()?.as_second();
    let is_recent = age <= REPEAT_WARNINGS.as_secs().cast_signed() + EVENT_GRACE_SECONDS;
    (event.r#type == "Warning" && (is_recent || !snapshot.is_from_server)).then_some(event)
}
