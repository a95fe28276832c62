//! Describes the `Endpoints` object of a Service, whether it is generated from pods or written manually and mirrored to slices.
//!
//! The controllers' planning code computes the desired content. This module only compares that content with the existing object and the
//! slices, and describes the differences.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use foldhash::HashSet;
use service_api::keys::HEADLESS;
use service_client::objects::ObjectKind;
use service_client::text::Text;
use service_endpoints::cache::endpoints::EndpointsObject;
use service_endpoints::endpoints::plan::{self as endpoints_plan, CAPACITY, Desired};
use service_endpoints::mirroring::plan as mirroring_plan;
use service_endpoints::objects::subsets::Subset;
use service_endpoints::objects::{Pod, Service, SliceManager};

use super::details::format_port;
use super::planned::{Planned, pairs};
use super::report::{EndpointsSummary, SliceState, TruncatedList};
use super::snapshot::Snapshot;
use crate::verdict;
use crate::words::{self, counted};

/// The maximum number of addresses listed for a difference between the `Endpoints` object and the slices.
const MAX_LISTED: usize = 5;
/// The mirroring controller's default limit of addresses per subset.
const MAX_MIRRORED: usize = 1000;

/// Computes the desired `Endpoints` content from a Service's pods. Returns `None` if the Service does not select pods, or if its pods are
/// unknown.
pub(super) fn desired(snapshot: &Snapshot, service: &Service) -> Option<Desired> {
    (service.selects_pods() && snapshot.can_plan(service))
        .then(|| endpoints_plan::of_service(&snapshot.index, service))
}

/// Returns the names of the pods in the desired `Endpoints` object.
pub(super) fn listed_pods(desired: &Desired) -> HashSet<Text> {
    let all = desired.subsets.iter().flat_map(|subset| subset.ready.iter().chain(&subset.not_ready));
    all.filter_map(|address| match &address.target {
        Some(service_endpoints::objects::Target::Pod { name, .. }) => Some(name.clone()),
        _ => None,
    })
    .collect()
}

/// Describes the state of the `Endpoints` object. If `planned` is given, also describes how the object differs from the slices.
pub(super) fn describe(
    snapshot: &Snapshot,
    service: &Service,
    desired: Option<&Desired>,
    planned: Option<&Planned>,
) -> EndpointsSummary {
    let cached = snapshot.index.endpoints(&service.namespace, &service.name);
    let subsets = snapshot.subsets.get(&(service.namespace.to_string(), service.name.to_string()));
    let count = |count_in: fn(&Subset) -> usize| subsets.into_iter().flatten().map(count_in).sum();
    let mut summary = EndpointsSummary {
        exists: cached.is_some(),
        ready: count(|subset| subset.ready.len()),
        not_ready: count(|subset| subset.not_ready.len()),
        ..EndpointsSummary::default()
    };
    match desired {
        Some(desired) => {
            describe_generated(&mut summary, service, desired, cached, subsets.map_or(&[], Vec::as_slice));
        }
        None if service.selects_pods() => {
            summary.state = "Unknown";
            summary.message = "not compared, because the pods or their addresses are unknown".into();
        }
        None => describe_manual(&mut summary, snapshot, service, cached),
    }
    if let (Some(subsets), Some(planned), true) =
        (subsets, planned, desired.is_some() && snapshot.knows(ObjectKind::Slices))
    {
        compare_with_slices(&mut summary, service, subsets, planned);
    }
    summary
}

fn describe_generated(
    summary: &mut EndpointsSummary,
    service: &Service,
    desired: &Desired,
    cached: Option<&EndpointsObject>,
    published: &[Subset],
) {
    let total = counted(desired.subsets.iter().map(Subset::len).sum(), "address");
    summary.over_capacity = desired.truncated;
    // Before Kubernetes 1.33 the object has no managed-by label. The label makes no difference to the object's readers, so it is not
    // compared.
    let after_write = endpoints_plan::after(cached, desired, None);
    let is_current =
        after_write.is_none_or(|written| cached.is_some_and(|cached| cached.digest == written.digest));
    let is_truncated = desired.truncated && summary.ready + summary.not_ready == CAPACITY;
    let mut differences =
        if is_current || is_truncated { Vec::new() } else { differences(published, &desired.subsets) };
    differences.extend(cached.and_then(|cached| headless_label_difference(service, cached)));
    (summary.state, summary.message) = match cached {
        None => ("ToCreate", format!("missing; expected with {total}")),
        Some(_) if differences.is_empty() => ("Right", format!("up to date, with {total}")),
        Some(_) => ("ToUpdate", format!("out of date; {}", differences.join("; "))),
    };
    if desired.truncated {
        let _ = write!(
            summary.message,
            "; truncated to {CAPACITY} (annotation {}), while the EndpointSlices are complete",
            service_api::keys::OVER_CAPACITY
        );
    }
    if service.families.len() > 1 {
        let family = verdict::endpoints_family(service).name();
        let _ = write!(summary.message, "; {family} only");
    }
}

/// Describes the change that the controller would make to the headless label.
///
/// Objects that were trimmed for a bug report often lack all labels. So the headless label counts as missing only if the object has the
/// controller's `managed-by` label.
fn headless_label_difference(service: &Service, cached: &EndpointsObject) -> Option<String> {
    match (service.headless, cached.labels.get(HEADLESS).is_some()) {
        (false, true) => Some(format!("should not have the label {HEADLESS}")),
        (true, false) if cached.is_managed() => Some(format!("lacks the label {HEADLESS}")),
        _ => None,
    }
}

/// The readiness, host name and ports of each address.
fn by_address(subsets: &[Subset]) -> BTreeMap<String, [BTreeSet<String>; 3]> {
    let mut all: BTreeMap<String, [BTreeSet<String>; 3]> = BTreeMap::new();
    for subset in subsets {
        for (state, addresses) in [("ready", &subset.ready), ("not ready", &subset.not_ready)] {
            for address in addresses {
                let [states, hosts, ports] = all.entry(address.ip.to_string()).or_default();
                states.insert(state.to_owned());
                hosts.extend(address.hostname.as_ref().map(ToString::to_string));
                ports.extend(subset.ports.iter().map(|port| {
                    format_port(&port.name, &port.port.unwrap_or_default().to_string(), port.protocol.name())
                }));
            }
        }
    }
    all
}

/// The differences that matter to clients. Node names and pod references are not compared, because they do not affect clients and trimmed
/// objects often omit them.
fn differences(published: &[Subset], desired: &[Subset]) -> Vec<String> {
    let (published, desired) = (by_address(published), by_address(desired));
    let mut found = Vec::new();
    for (verb, source, others) in [("lacks", &desired, &published), ("should not list", &published, &desired)]
    {
        let addresses = words::listed(source.keys().filter(|ip| !others.contains_key(*ip)));
        found.extend((!addresses.is_empty()).then(|| format!("{verb} {addresses}")));
    }
    let describe =
        |set: &BTreeSet<String>| if set.is_empty() { "<none>".to_owned() } else { words::listed(set) };
    for (part, verb) in ["is listed as", "has host name", "has ports"].into_iter().enumerate() {
        found.extend(published.iter().find_map(|(ip, actual)| {
            let (actual, expected) = (&actual[part], &desired.get(ip)?[part]);
            (actual != expected)
                .then(|| format!("{ip} {verb} {} instead of {}", describe(actual), describe(expected)))
        }));
    }
    found
}

fn describe_manual(
    summary: &mut EndpointsSummary,
    snapshot: &Snapshot,
    service: &Service,
    cached: Option<&EndpointsObject>,
) {
    let Some(object) = cached else {
        summary.state = "None";
        summary.message = "does not exist".into();
        return;
    };
    if service.external_name {
        summary.state = "None";
        summary.message = "unused, because the Service is an ExternalName".into();
        return;
    }
    if !mirroring_plan::is_mirrored(object) {
        let cause =
            if object.is_lock() { "it is a leader election lock" } else { "it has the skip-mirror label" };
        summary.state = "NotMirrored";
        summary.message = format!("not mirrored: {cause}");
        return;
    }
    let subsets = object.subsets.as_deref().map_or_default(Vec::as_slice);
    let in_namespace = snapshot.index.namespace(&service.namespace);
    let mirrors = in_namespace
        .map_or(&[][..], |in_namespace| in_namespace.slices_of(SliceManager::Mirrors, &service.name));
    let plan = mirroring_plan::plan(&service.name, object, subsets, mirrors, MAX_MIRRORED);
    let outdated =
        pairs(mirrors, &plan.writes).iter().filter(|pair| pair.state() != SliceState::Right).count();
    summary.over_capacity = plan.skipped > 0;
    summary.state = "Mirrored";
    // An API server stores only valid addresses. So if an object from a cluster has an invalid address, the real address was redacted.
    let key = (service.namespace.to_string(), service.name.to_string());
    let is_redacted = plan.invalid > 0 && !snapshot.related.manual_endpoints.contains(&key);
    let slices_known = snapshot.knows(ObjectKind::Slices);
    summary.message = if slices_known {
        format!("managed manually and mirrored to {}", counted(mirrors.len(), "slice"))
    } else {
        "managed manually; its EndpointSlices are unknown".to_owned()
    };
    if outdated > 0 && slices_known && !is_redacted {
        let _ = write!(summary.message, "; {outdated} to be written");
    }
    if plan.skipped > 0 {
        let _ = write!(
            summary.message,
            "; {} addresses exceed the mirroring limit of {MAX_MIRRORED} per subset",
            plan.skipped
        );
    }
    if plan.invalid > 0 {
        let _ = write!(
            summary.message,
            "; {}",
            counted(plan.invalid, if is_redacted { "redacted address" } else { "invalid address" })
        );
    }
}

/// Records the addresses that are only in the slices, and the addresses that are only in the `Endpoints` object.
fn compare_with_slices(
    summary: &mut EndpointsSummary,
    service: &Service,
    subsets: &[Subset],
    planned: &Planned,
) {
    let family = verdict::endpoints_family(service);
    let addresses = subsets.iter().flat_map(|subset| subset.ready.iter().chain(&subset.not_ready));
    let in_endpoints: BTreeSet<String> = addresses.map(|address| address.ip.to_string()).collect();
    let slices = planned.pairs.iter().filter_map(|pair| pair.old.as_ref());
    let endpoints = slices.filter(|slice| slice.family == family).flat_map(|slice| slice.endpoints.iter());
    let in_slices: BTreeSet<String> =
        endpoints.flat_map(|endpoint| &endpoint.addresses).map(ToString::to_string).collect();
    summary.only_in_slices = truncated_list(in_slices.difference(&in_endpoints));
    summary.only_in_endpoints = truncated_list(in_endpoints.difference(&in_slices));
}

fn truncated_list<'a>(all: impl Iterator<Item = &'a String> + Clone) -> TruncatedList<String> {
    TruncatedList { count: all.clone().count(), first: all.take(MAX_LISTED).cloned().collect() }
}

/// The pods that a Service selects, sorted by name.
pub(super) fn pods_by_name<'a>(snapshot: &'a Snapshot, service: &Service) -> Vec<&'a Pod> {
    let mut pods: Vec<&Pod> = snapshot.selected_pods(service).map(|pod| &**pod).collect();
    pods.sort_by(|a, b| a.name.cmp(&b.name));
    pods
}
