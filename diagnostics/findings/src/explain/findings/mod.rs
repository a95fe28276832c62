//! The findings for a Service. `check`, `explain`, `simulate` and the web UI all get them from here.
//!
//! Each child module is a group of rules that examine one [`Case`], which is a Service with the evidence about it. A rule reads only that
//! Service and the indexes in [`Lookup`], so checking all Services takes linear time.

pub(crate) mod absence;
mod access;
mod advice;
mod affected;
mod allocation;
mod application;
pub(super) mod balancers;
mod causes;
mod clients;
mod dangling;
mod endpoints;
mod extra_addresses;
pub(super) mod headless_label;
pub(crate) mod health;
mod isolation;
mod listeners;
pub(super) mod names;
pub(super) mod nodes;
pub(crate) mod overlaps;
mod pending;
mod pods;
mod ports;
mod selector;
pub(crate) mod service_pools;
mod workloads;

use std::cell::OnceCell;

use foldhash::{HashMap, HashSet};
use k8s_openapi::api::core::v1 as core;
use service_client::text::Labels;
use service_endpoints::objects::{NamedPort, Pod, Service, TargetPort};

use self::absence::Absent;
use self::application::Application;
use self::balancers::Balancers;
use self::dangling::Dangling;
use super::code::{Code, IGNORE_ANNOTATION, is_ignored};
use super::finding::Finding;
use super::origin::Origins;
use super::related::{Key, ObjectId, selects};
use super::report::{ServiceExplanation, Severity, Unknown};
use super::snapshot::Snapshot;
use crate::explain::admission::Admission;

/// Indexes over a snapshot. They are built once and used to check all of its Services.
pub(crate) struct Lookup<'a> {
    pub(super) snapshot: &'a Snapshot,
    pub(crate) origins: Origins<'a>,
    pub(crate) balancers: Balancers<'a>,
    /// Information that the input lacks, such as redacted pod addresses or the labels of a namespace. See `Snapshot::other_unknowns`.
    pub(super) gaps: Vec<Unknown>,
    references: access::References<'a>,
    policies: isolation::Policies<'a>,
    applications: Vec<Application<'a>>,
    clients: clients::Clients<'a>,
    /// Clients with an address that resolves to no Service.
    unresolved: Vec<(Application<'a>, &'a str)>,
    /// The findings on objects other than Services, sorted by the Service that each object is probably meant for.
    pub(crate) dangling: Vec<Dangling<'a>>,
    names: OnceCell<names::Names<'a>>,
    /// Positions in `applications`, by namespace and workload name. The name is normalized with `names::words`.
    workloads: OnceCell<HashMap<Key, usize>>,
    /// The Services that use each cluster IP.
    holders: allocation::Holders<'a>,
    admission: OnceCell<Admission>,
    labels: OnceCell<selector::LabelIndex<'a>>,
    now: i64,
    /// Whether to include best-practice notes.
    advice: bool,
}

impl<'a> Lookup<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot, now: i64, advice: bool) -> Self {
        let mut lookup = Self {
            snapshot,
            origins: Origins::new(snapshot),
            balancers: Balancers::new(snapshot, now),
            references: access::index(&snapshot.related),
            policies: isolation::index(&snapshot.related),
            applications: Application::all(snapshot),
            clients: HashMap::default(),
            unresolved: Vec::new(),
            dangling: Vec::new(),
            names: OnceCell::new(),
            workloads: OnceCell::new(),
            holders: allocation::holders(snapshot),
            admission: OnceCell::new(),
            labels: OnceCell::new(),
            gaps: snapshot.other_unknowns(),
            now,
            advice,
        };
        (lookup.clients, lookup.unresolved) = clients::index(&lookup);
        lookup.dangling = dangling::all(&lookup);
        lookup
    }

    fn names(&self) -> &names::Names<'a> {
        self.names.get_or_init(|| names::Names::new(self.snapshot))
    }

    /// The workload with this name, ignoring words such as `service` and `deployment`.
    fn workload(&self, namespace: &str, name: &str) -> Option<&Application<'a>> {
        let key = |namespace: &str, name: &str| (namespace.to_owned(), names::words(name).join("-"));
        let positions = self.workloads.get_or_init(|| {
            self.applications.iter().map(|app| key(app.namespace, app.workload())).zip(0..).collect()
        });
        self.applications.get(*positions.get(&key(namespace, name))?)
    }

    fn selects(&self, service: &Key, app: &Application<'_>) -> bool {
        let selector =
            self.snapshot.services.get(service).and_then(|object| object.spec.as_ref()?.selector.as_ref());
        service.0 == **app.namespace
            && selector.is_some_and(|selector| {
                !selector.is_empty()
                    && selector
                        .iter()
                        .all(|(key, value)| app.labels.get(key).is_some_and(|label| **label == **value))
            })
    }

    /// Returns the Services that select `app`. This scans the namespace, so call it only to confirm a suspected fault.
    fn services_of(&self, app: &Application<'_>) -> impl Iterator<Item = &'a Key> {
        let remaining =
            self.snapshot.services.range((app.namespace.to_string(), String::new())..).map(|(key, _)| key);
        remaining.take_while(|key| key.0 == **app.namespace).filter(|key| self.selects(key, app))
    }

    /// Returns the findings on other objects, such as an Ingress with a misspelled backend, that were probably meant for the Service `key`.
    /// The intended Service is only a guess, so each finding is at most a warning.
    pub(super) fn findings_meant_for(&self, key: &Key) -> impl Iterator<Item = Finding> {
        let remaining = &self.dangling[self.dangling.partition_point(|found| found.service < Some(key))..];
        let related = remaining.iter().take_while(move |found| found.service == Some(key));
        related
            .filter(|found| !is_ignored(self.snapshot.ignored_codes(&found.object), found.finding.reason))
            .map(|found| Finding {
                severity: found.finding.severity.max(Severity::Warning),
                ..with_object_prefix(&found.object, &found.finding)
            })
    }
}

/// Selected pods that declare the same ports.
struct Backends<'a> {
    example: &'a Pod,
    ports: &'a [NamedPort],
    /// The same ports, by name and by number.
    by_target: HashMap<TargetPort, Vec<&'a NamedPort>>,
    count: usize,
}

/// One Service and the evidence about it.
struct Case<'a, 's> {
    lookup: &'a Lookup<'s>,
    snapshot: &'s Snapshot,
    key: &'a Key,
    service: &'a Service,
    object: &'a core::Service,
    explanation: &'a ServiceExplanation,
    /// The selected pods that have not finished, sorted by name.
    pods: Vec<&'s Pod>,
    applications: Vec<Application<'s>>,
    backends: Vec<Backends<'s>>,
    pods_known: bool,
}

impl<'s> Case<'_, 's> {
    fn spec(&self) -> &core::ServiceSpec {
        service_api::service::spec_of(self.object)
    }

    /// Whether the Service exists only as a manifest.
    fn is_new(&self) -> bool {
        self.snapshot.related.created.contains(self.key)
    }

    /// Whether manifests change the Service or its pods, so that its status and slices describe an earlier state.
    fn is_changed(&self) -> bool {
        self.snapshot.related.changed.contains(self.key)
    }

    /// Adjusts the severity of a finding about a missing object, according to how sure it is that the object is missing. See the `absence`
    /// module.
    fn adjust_for_absence(&self, absent: Absent<'_>, finding: Finding) -> Finding {
        absence::adjust_severity(self.snapshot, &ObjectId::service(self.key), absent, finding)
    }

    /// The Service's creation time, in seconds since the Unix epoch.
    fn created(&self) -> Option<i64> {
        self.object.metadata.creation_timestamp.as_ref().map(|time| time.0.as_second())
    }

    fn labels_of(&self, pod: &Pod) -> Option<&'s Labels> {
        Some(self.snapshot.index.namespace(&self.service.namespace)?.pods.get(&pod.name)?.1)
    }

    /// The name to use in messages, such as `pod web-1`. A pod that would only be created from a manifest is described by the kind and name
    /// of that manifest.
    fn name_of(&self, pod: &Pod) -> String {
        self.snapshot
            .related
            .unambiguous_name(&self.key.0, &self.snapshot.describe_pod(&self.service.namespace, pod))
    }
}

/// Returns all findings for a Service, including silenced findings, with the root cause first. `explanation` must be complete except for
/// its findings.
pub(super) fn of_service(
    lookup: &Lookup<'_>,
    key: &Key,
    service: &Service,
    object: &core::Service,
    explanation: &ServiceExplanation,
) -> Vec<Finding> {
    let snapshot = lookup.snapshot;
    let mut pods = super::legacy::pods_by_name(snapshot, service);
    pods.retain(|pod| !pod.finished);
    let backends = group_by_ports(snapshot, service, &pods);
    let pods_known = snapshot.knows_pods_of(service);
    let mut seen = HashSet::default();
    let distinct = pods.iter().filter(|pod| {
        snapshot
            .profile_of(&service.namespace, pod)
            .is_some_and(|profile| seen.insert(std::sync::Arc::as_ptr(profile)))
    });
    let applications =
        distinct.filter_map(|pod| Application::of(snapshot, &service.namespace, &pod.name)).collect();
    let case = Case {
        lookup,
        snapshot,
        key,
        service,
        object,
        explanation,
        pods,
        applications,
        backends,
        pods_known,
    };

    let mut findings = Vec::new();
    // A "context" Service is in the snapshot only because other objects refer to it. For such a Service, only those references are checked,
    // and their findings are reported on the Service.
    access::references(&case, &mut findings);
    clients::check(&case, &mut findings);
    if snapshot.related.is_context(&ObjectId::service(key)) {
        return findings;
    }
    let manifest_findings = snapshot.related.findings.get(&ObjectId::service(key)).into_iter().flatten();
    findings.extend(manifest_findings.map(|(finding, _)| finding.clone()));
    findings.extend(unknown_codes(snapshot.ignored_codes(&ObjectId::service(key))));
    if service.selects_pods() {
        findings.extend(selector::check(&case));
    }
    if service.selects_pods() && pods_known {
        pods::check(&case, &mut findings);
        ports::check(&case, &mut findings);
        listeners::check(&case, &mut findings);
        workloads::check(&case, &mut findings);
        isolation::check(&case, &mut findings);
    }
    endpoints::allow_for_custom_slices(&case, &mut findings);
    findings.extend(nodes::check(&case));
    endpoints::check(&case, &mut findings);
    findings.extend(extra_addresses::check(&case));
    findings.extend(headless_label::of_service(snapshot, key));
    let slices = health::of_service(snapshot, key).into_iter();
    findings.extend(
        slices.filter(|(id, _)| !snapshot.related.is_from_file(id)).flat_map(|(_, findings)| findings),
    );
    findings.extend(health::misplaced(snapshot, key));
    access::check(&case, &mut findings);
    findings.extend(clients::check_init_deadlock(&case));
    allocation::check(&case, &mut findings);
    if lookup.advice {
        advice::check(&case, &mut findings);
    }
    causes::drop_effects(&mut findings);
    findings.sort_by_cached_key(Finding::rank);
    findings.dedup();
    findings
}

/// Returns the findings for the manifests of a Service's backends. `check` reports these findings on the manifests, not on the Service.
pub(super) fn of_backend_manifests(snapshot: &Snapshot, service: &Service) -> Vec<Finding> {
    let mut found = Vec::new();
    let key = (service.namespace.to_string(), service.name.to_string());
    for (id, mut findings) in health::of_service(snapshot, &key) {
        findings.retain(|finding| {
            snapshot.related.is_from_file(&id) && !is_ignored(snapshot.ignored_codes(&id), finding.reason)
        });
        found.extend(findings);
    }
    let others = snapshot
        .related
        .findings
        .iter()
        .filter(|(id, _)| id.kind != "Service" && *id.key.0 == *service.namespace);
    for (id, findings) in others {
        let template = snapshot.related.templates.get(id).zip(service.selector.as_ref());
        let is_backend = *id.key.1 == *service.name
            || template.is_some_and(|(template, selector)| {
                template.labels.contain_all(selector)
                    || template
                        .selector
                        .as_ref()
                        .is_some_and(|workload_selector| selects(workload_selector, selector))
            });
        for (finding, _) in findings {
            let may_be_backend = finding.reason == Code::UnknownKind.name()
                && service.selects_pods()
                && snapshot.selected_pods(service).next().is_none();
            if (is_backend || may_be_backend) && !is_ignored(snapshot.ignored_codes(id), finding.reason) {
                found.push(with_object_prefix(id, finding));
            }
        }
    }
    let replaced: Vec<Finding> =
        replaced_objects(snapshot, &key.0).filter(|note| !found.contains(note)).take(MAX_REPLACED).collect();
    found.extend(replaced);
    found
}

/// The maximum number of `DuplicateObject` notes in a Service's explanation, in addition to the notes about the Service's own backends.
///
/// A few notes are enough, because they all have the same fix.
const MAX_REPLACED: usize = 3;

/// Returns the `DuplicateObject` notes for a namespace and for cluster-scoped objects. When an object is defined twice, the earlier
/// definition is discarded, so there is no way to tell which Services it would have affected.
fn replaced_objects(snapshot: &Snapshot, namespace: &str) -> impl Iterator<Item = Finding> {
    let code = Code::DuplicateObject.name();
    snapshot.related.findings.iter().filter_map(move |(id, findings)| {
        let (note, _) = findings.iter().find(|(finding, _)| finding.reason == code)?;
        let may_affect_namespace = id.key.0.is_empty() || id.key.0 == namespace;
        (may_affect_namespace && !is_ignored(snapshot.ignored_codes(id), code))
            .then(|| with_object_prefix(id, note))
    })
}

/// Reports a misspelled code in an ignore annotation, because such a code silences nothing.
fn unknown_codes(annotation: &str) -> Option<Finding> {
    let mut codes = annotation.split(',').map(str::trim).filter(|code| !code.is_empty());
    let error = codes.find_map(|code| Code::parse(code).err())?;
    Some(Code::IgnoreMisspelled.note(format!("The annotation {IGNORE_ANNOTATION} has an error: {error}.")))
}

fn with_object_prefix(id: &ObjectId, finding: &Finding) -> Finding {
    Finding { message: format!("In {} {}: {}", id.kind, id.key.1, finding.message), ..finding.clone() }
}

fn group_by_ports<'s>(snapshot: &'s Snapshot, service: &Service, pods: &[&'s Pod]) -> Vec<Backends<'s>> {
    let mut groups: Vec<Backends<'s>> = Vec::new();
    let mut positions: HashMap<&[NamedPort], usize> = HashMap::default();
    for pod in pods.iter().copied().filter(|pod| !pod.terminating || service.publish_not_ready) {
        let ports = snapshot.ports_of(&service.namespace, pod);
        let position = *positions.entry(ports).or_insert(groups.len());
        if let Some(group) = groups.get_mut(position) {
            group.count += 1;
            continue;
        }
        let mut by_target: HashMap<_, Vec<_>> = HashMap::default();
        for port in ports {
            for target in [TargetPort::Name(port.name.clone()), TargetPort::Number(port.number)] {
                by_target.entry(target).or_default().push(port);
            }
        }
        groups.push(Backends { example: pod, ports, by_target, count: 1 });
    }
    groups
}
