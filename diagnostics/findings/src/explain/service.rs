//! Assembles the explanation of a Service from its parts.

use service_api::keys;
use service_api::labels::Selector;
use service_client::objects::ObjectKind;
use service_endpoints::objects::{Hinting, Service, Slice, SliceManager};

use super::code::is_ignored;
use super::findings::Lookup;
use super::planned::{Placements, Planned};
use super::related::{Key, ObjectId};
use super::report::{
    API_VERSION, Change, EventSummary, ServiceExplanation, ServiceSummary, Severity, SliceState,
    SliceSummary, Unknown,
};
use super::snapshot::Snapshot;
use super::unseen::Unseen;
use super::wire::HistoryWire;
use super::{Settings, findings, hinted, legacy, near, pods, policies};
use crate::verdict::EndpointRules;

/// [`services`] looks for nearly selected pods for at most this many Services, because each search scans all pods.
const MAX_SEARCHES: usize = 50;
/// The maximum number of changes, and of Events, that are shown.
const MAX_SHOWN: usize = 20;

/// Explains a Service, if it exists.
#[must_use]
pub fn service(
    snapshot: &Snapshot,
    namespace: &str,
    name: &str,
    settings: &Settings,
) -> Option<ServiceExplanation> {
    let key = (namespace.to_owned(), name.to_owned());
    let mut explanation = explain_service(&Lookup::new(snapshot, settings.now, false), &key, settings)?;
    explanation.near_misses = near::near_misses(snapshot, &near::Selectors::of(snapshot), namespace, name);
    Some(explanation)
}

/// Explains every Service in the snapshot whose labels match `selector`.
#[must_use]
pub fn services(snapshot: &Snapshot, selector: &Selector, settings: &Settings) -> Vec<ServiceExplanation> {
    let lookup = Lookup::new(snapshot, settings.now, false);
    let matching = snapshot
        .services
        .iter()
        .filter(|(_, object)| selector.matches(&object.metadata.labels.clone().unwrap_or_default()));
    let mut all: Vec<_> = matching.filter_map(|(key, _)| explain_service(&lookup, key, settings)).collect();
    let (can_search_all, selectors) = (all.len() <= MAX_SEARCHES, near::Selectors::of(snapshot));
    for explanation in all
        .iter_mut()
        .filter(|explanation| {
            can_search_all || (explanation.counts.selected == 0 && !explanation.service.selector.is_empty())
        })
        .take(MAX_SEARCHES)
    {
        explanation.near_misses = near::near_misses(
            snapshot,
            &selectors,
            &explanation.service.namespace,
            &explanation.service.name,
        );
    }
    all
}

fn explain_service(lookup: &Lookup<'_>, key: &Key, settings: &Settings) -> Option<ServiceExplanation> {
    let (snapshot, (namespace, name)) = (lookup.snapshot, key);
    let service = snapshot.index.service(namespace, name)?;
    let mut explanation = diagnose(lookup, key, settings, true)?;
    explanation.findings.extend(findings::of_backend_manifests(snapshot, service));
    explanation.findings.extend(lookup.findings_meant_for(key));
    explanation.findings.sort_by_cached_key(super::finding::Finding::rank);
    let ignored = snapshot.ignored_codes(&ObjectId::service(key));
    explanation.findings.retain(|finding| !is_ignored(ignored, finding.reason));
    explanation.changes = changes(snapshot, namespace, name);
    explanation.events = events(snapshot, namespace, name);
    if snapshot.related.created.contains(key) {
        let why = "the Service comes from a manifest".to_owned();
        explanation.unknown.push(Unknown {
            kind: "EndpointSlice",
            why,
            means: "showing the expected state, in which new pods are ready",
        });
    } else {
        explanation.unknown = unknown(snapshot, namespace, name);
    }
    explanation.unknown.extend(lookup.gaps.iter().cloned());
    if let Some(gap) = explanation.unknown.iter_mut().find(|gap| gap.kind == "Pod")
        && explanation.counts.selected > 0
    {
        gap.means = "showing pods simulated from their workloads, which are assumed to be ready";
    }
    let is_listed = explanation.unknown.iter().any(|unknown| unknown.kind == "Pod");
    if service.selects_pods() && !snapshot.knows_pods_of(service) && !is_listed {
        let why = "the input has no pods or workload manifests for this Service";
        explanation.unknown.push(Unknown::of_kind(ObjectKind::Pods, why));
    }
    if explanation.findings.first().is_none_or(|finding| finding.severity != Severity::Problem) {
        let mut unseen = Unseen::default();
        unseen.add(snapshot, &explanation);
        explanation.unknown.extend(unseen.unknowns());
    }
    Some(explanation)
}

/// Returns a partial explanation of a Service. It has all findings, including silenced findings, and the facts that they are based on.
///
/// If `with_placements` is false, the pod verdicts do not say which slice or Endpoints object lists the pod.
pub(crate) fn diagnose(
    lookup: &Lookup<'_>,
    key: &Key,
    settings: &Settings,
    with_placements: bool,
) -> Option<ServiceExplanation> {
    let (snapshot, origins) = (lookup.snapshot, &lookup.origins);
    let service = snapshot.index.service(&key.0, &key.1)?;
    let object = snapshot.services.get(key)?;
    let planned = plan(snapshot, service, settings);
    let slices_known = snapshot.knows(ObjectKind::Slices);
    let desired = legacy::desired(snapshot, service);
    let selected = legacy::pods_by_name(snapshot, service);
    let pods = if with_placements {
        pods::verdicts(snapshot, &planned.placements(), service, &selected, desired.as_ref())
    } else {
        let rules = EndpointRules::new(&snapshot.index, service);
        let no_placements = Placements::default();
        selected.iter().map(|pod| pods::brief_verdict(snapshot, &no_placements, &rules, pod)).collect()
    };
    let mut explanation = ServiceExplanation {
        api_version: API_VERSION,
        kind: "ServiceExplanation",
        findings: Vec::new(),
        addresses: origins.addresses(object),
        ports: origins.ports(object),
        counts: pods::count(&pods),
        near_misses: Vec::new(),
        slices: slices(snapshot, service, &planned, settings.max_endpoints_per_slice),
        hints: if with_placements || service.hinting() != Hinting::Off {
            let rules = EndpointRules::new(&snapshot.index, service);
            hinted::describe(service, &planned, &snapshot.index.topology_for(&rules))
        } else {
            Vec::new()
        },
        endpoints: snapshot.knows(ObjectKind::Endpoints).then(|| {
            legacy::describe(snapshot, service, desired.as_ref(), with_placements.then_some(&planned))
        }),
        traffic_policies: policies::describe(
            snapshot,
            service,
            &planned,
            slices_known && !snapshot.related.changed.contains(key),
        ),
        changes: Vec::new(),
        events: Vec::new(),
        unknown: Vec::new(),
        service: describe_service(service, object),
        pods,
    };
    lookup.balancers.describe(key, object, &mut explanation.addresses);
    explanation.findings = findings::of_service(lookup, key, service, object, &explanation);
    Some(explanation)
}

/// The slices that a Service has, paired with the slices that it should have.
pub(super) fn plan(snapshot: &Snapshot, service: &Service, settings: &Settings) -> Planned {
    Planned::of_pods(snapshot, service, settings.max_endpoints_per_slice, snapshot.can_plan(service))
        .accepting_old_slices()
}

fn describe_service(service: &Service, object: &k8s_openapi::api::core::v1::Service) -> ServiceSummary {
    let spec = service_api::service::spec_of(object);
    let selector = service.selector.iter().flat_map(service_client::text::Labels::iter);
    ServiceSummary {
        namespace: service.namespace.to_string(),
        name: service.name.to_string(),
        r#type: spec.type_.clone().unwrap_or_else(|| "ClusterIP".to_owned()),
        created: object.metadata.creation_timestamp.as_ref().map(|time| time.0.to_string()),
        deleting: service.deleting,
        selector: selector.map(|(key, value)| (key.to_string(), value.to_string())).collect(),
        families: service.slice_families().iter().map(|family| family.name().to_owned()).collect(),
        headless: service_api::service::cluster_ip(spec) == service_api::service::CLUSTER_IP_NONE,
        publish_not_ready_addresses: service.publish_not_ready,
        hinting: match service.hinting() {
            Hinting::Off => "Off",
            Hinting::TopologyMode => "TopologyMode",
            Hinting::Field(traffic) => traffic.name(),
        }
        .to_owned(),
        external_name: spec.external_name.clone().filter(|_| service.external_name),
    }
}

fn slices(snapshot: &Snapshot, service: &Service, planned: &Planned, capacity: usize) -> Vec<SliceSummary> {
    if !snapshot.knows(ObjectKind::Slices) {
        return Vec::new();
    }
    let mut summary: Vec<SliceSummary> = planned
        .pairs
        .iter()
        .filter_map(|pair| {
            let slice = pair.old.as_deref().or(pair.new.as_deref())?;
            let (state, change) = (pair.state(), pair.change());
            Some(SliceSummary { state, change, capacity: Some(capacity), ..describe_slice(slice) })
        })
        .collect();
    if let Some(in_namespace) = snapshot.index.namespace(&service.namespace) {
        let mirrors = in_namespace.slices_of(SliceManager::Mirrors, &service.name).iter();
        summary
            .extend(mirrors.map(|slice| SliceSummary { state: SliceState::Right, ..describe_slice(slice) }));
    }
    let key = (service.namespace.to_string(), service.name.to_string());
    for name in snapshot.foreign_by_service.get(&key).into_iter().flatten() {
        let slice =
            snapshot.foreign.get(&(key.0.clone(), name.clone())).filter(|slice| slice.service == key.1);
        summary.extend(slice.map(|slice| slice.summary.clone()));
    }
    summary
}

/// The current state of a slice.
pub(super) fn describe_slice(slice: &Slice) -> SliceSummary {
    let ports = slice.ports.iter().map(|port| {
        let number = port.port.map_or("*".to_owned(), |number| number.to_string());
        super::details::format_port(&port.name, &number, port.protocol.name())
    });
    SliceSummary {
        name: match &slice.generate_name {
            Some(prefix) if slice.name.is_empty() => format!("{prefix}*"),
            _ => slice.name.to_string(),
        },
        family: slice.family.name().to_owned(),
        managed_by: slice.labels.get(keys::MANAGED_BY).map(ToString::to_string),
        ports: ports.collect(),
        endpoints: slice.endpoints.len(),
        ready: slice.endpoints.iter().filter(|endpoint| endpoint.is_ready()).count(),
        capacity: None,
        state: SliceState::NotOurs,
        change: None,
        trigger_time: slice.annotations.get(keys::TRIGGER_TIME).map(ToString::to_string),
    }
}

/// The changes that concern an object, the latest first. The namespace of a cluster-scoped object is empty.
pub(super) fn changes(snapshot: &Snapshot, namespace: &str, name: &str) -> Vec<Change> {
    let recorded = histories(snapshot, namespace, name);
    let mut changes: Vec<Change> = recorded.flat_map(|(object, history)| history.changes(object)).collect();
    changes.sort_by(|a, b| (&b.time, &a.object).cmp(&(&a.time, &b.object)));
    changes.truncate(MAX_SHOWN);
    changes
}

fn histories<'a>(
    snapshot: &'a Snapshot,
    namespace: &str,
    name: &str,
) -> impl Iterator<Item = (&'a String, &'a HistoryWire)> {
    let subject = (namespace.to_owned(), name.to_owned());
    let remaining = snapshot.histories.range((subject.clone(), String::new())..);
    remaining.take_while(move |((key, _), _)| *key == subject).map(|((_, object), history)| (object, history))
}

/// The Events of an object, the latest first.
pub(super) fn events(snapshot: &Snapshot, namespace: &str, name: &str) -> Vec<EventSummary> {
    let mut events = snapshot.events_of(&(namespace.to_owned(), name.to_owned()));
    events.sort_by(|a, b| b.time.cmp(&a.time));
    events.truncate(MAX_SHOWN);
    events
}

/// The gaps in the input that concern an object.
pub(super) fn unknown(snapshot: &Snapshot, namespace: &str, name: &str) -> Vec<Unknown> {
    let missing = snapshot.missing();
    let mut unknown: Vec<Unknown> = missing.map(|(kind, why)| Unknown::of_kind(kind, why)).collect();
    let mut recorded = histories(snapshot, namespace, name).peekable();
    if !snapshot.is_from_server
        && recorded.peek().is_some()
        && recorded.all(|(_, history)| history.managed_fields.is_empty())
    {
        unknown.push(Unknown {
            kind: "managedFields",
            why: "the dump was made without --show-managed-fields".to_owned(),
            means: "the change history is incomplete",
        });
    }
    unknown
}
