//! The findings for every Service of a snapshot, as one list. The findings come from the rules in [`crate::explain`].

mod ignore;
mod outages;
mod restore;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::Serialize;
use service_api::labels::Selector;
use service_client::objects::ObjectKind;

pub use self::ignore::{Ignore, IgnoreError};
pub use self::outages::OutageCause;
pub use self::restore::Restore;
use crate::explain::code::{Code, is_ignored};
use crate::explain::finding::Finding;
use crate::explain::related::{Key, ObjectId};
use crate::explain::report::{API_VERSION, Severity, Unknown};
use crate::explain::unseen::Unseen;
use crate::explain::{Lookup, Settings, Snapshot, diagnose, health, overlaps, service_pools};
use crate::words::{counted, listed};

/// Which Services to check. The default is all of them.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// Only this namespace. Objects from manifests are checked regardless of their namespace.
    pub namespace: Option<String>,
    /// Only Services with matching labels.
    pub selector: Option<Selector>,
    /// Only Services that the manifests define or affect.
    pub only_changed: bool,
    /// If set, pods and endpoints were read only in these namespaces. For all other namespaces, the snapshot has just the Services.
    pub namespaces_read: Option<BTreeSet<String>>,
    /// Also report best-practice notes.
    pub advice: bool,
    /// Findings to silence, in addition to the findings that are silenced by annotations.
    pub ignore: Vec<Ignore>,
}

impl Scope {
    fn is_cluster_wide(&self) -> bool {
        self.namespace.is_none() && !self.only_changed
    }
}

/// The result of a check.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CheckReport {
    /// The version of the schema: `explain.service-control-plane.io/v1`.
    pub api_version: &'static str,
    /// `CheckReport`.
    pub kind: &'static str,
    /// The number of Services checked.
    pub services: usize,
    /// How many of them have a selector that the input can neither confirm nor refute.
    pub unchecked_selectors: usize,
    /// The findings, worst first.
    pub findings: Vec<Diagnostic>,
    /// The number of findings silenced by annotations and `--ignore`.
    pub silenced: usize,
    /// What could not be checked, and why.
    pub unknown: Vec<Unknown>,
    /// The input that was not read, and so not checked.
    pub unread: Vec<Unread>,
    /// How far a restore has come. It is present if the input shows a whole export, and all Services of a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
}

/// A file, document or directory that was not read.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Unread {
    /// The file. For a chart or a kustomization, the one that defines it.
    pub file: String,
    /// The line in that file, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<usize>,
    /// Why it was not read.
    pub message: String,
}

/// A finding and the object that it is about.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Diagnostic {
    /// The severity.
    pub severity: Severity,
    /// The stable code; `reason` in an explanation.
    pub code: &'static str,
    /// The kind of the object, usually `Service`.
    pub kind: String,
    /// The namespace of the object.
    pub namespace: String,
    /// The name of the object.
    pub name: String,
    /// The cause.
    pub message: String,
    /// What to do about it.
    pub fix: &'static str,
    /// The file that the object was read from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// The line in that file, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<usize>,
    /// See `Finding::news`.
    #[serde(skip)]
    news: Option<String>,
}

/// Checks the Services in `scope`, the related manifests, and the objects that refer to Services.
#[must_use]
pub fn check(snapshot: &Snapshot, scope: &Scope, settings: &Settings) -> CheckReport {
    let related = &snapshot.related;
    let lookup = Lookup::new(snapshot, settings.now, scope.advice);
    let in_namespace = |key: &Key| scope.namespace.as_ref().is_none_or(|namespace| *namespace == key.0);
    let affected = if scope.only_changed { lookup.affected() } else { foldhash::HashSet::default() };
    let mut report = CheckReport::default();
    let (mut without_pods, mut new_services) = (0, 0);
    let mut knows_namespaces = true;
    let mut unseen = Unseen::default();
    let mut checked = Vec::new();
    for (key, object) in &snapshot.services {
        let labels = || object.metadata.labels.clone().unwrap_or_default();
        let is_in_scope = related.changed.contains(key)
            || related.findings.contains_key(&ObjectId::service(key))
            || if scope.only_changed { affected.contains(key) } else { in_namespace(key) };
        if !is_in_scope || scope.selector.as_ref().is_some_and(|selector| !selector.matches(&labels())) {
            continue;
        }
        let Some(mut explanation) = diagnose(&lookup, key, settings, false) else { continue };
        let Some(service) = snapshot.index.service(&key.0, &key.1) else { continue };
        let is_read = scope.namespaces_read.as_ref().is_none_or(|read| read.contains(&key.0));
        if !is_read {
            let needs_no_pods = |code: Code| code.is_about_client() || code.is_about_pool();
            explanation.findings.retain(|found| Code::from_name(found.reason).is_some_and(needs_no_pods));
        }
        report.add(snapshot, scope, &ObjectId::service(key), explanation.findings.clone());
        if related.is_context(&ObjectId::service(key)) {
            continue;
        }
        let no_pods_finding = explanation.findings.iter().find(|found| found.reason == Code::NoPods.name());
        let lacks_pods = service.selects_pods()
            && no_pods_finding.is_none()
            && is_read
            && !snapshot.knows_pods_of(service);
        without_pods += usize::from(lacks_pods);
        report.unchecked_selectors += usize::from(
            lacks_pods
                || related.redefined.contains(key)
                || no_pods_finding.is_some_and(|found| found.severity == Severity::Note),
        );
        new_services += usize::from(related.created.contains(key));
        knows_namespaces &= snapshot.labels_for_pools(&key.0).is_some();
        checked.push(service);
        unseen.add(snapshot, &explanation);
    }
    report.services = checked.len();
    // With a label selector, a workload matters only if one of the chosen Services selects it.
    let is_backend = |id: &ObjectId| {
        related.templates.get(id).filter(|_| scope.selector.is_some()).is_none_or(|template| {
            let local = checked.iter().filter(|service| *service.namespace == *id.key.0);
            local
                .filter_map(|service| service.selector.as_ref())
                .any(|selector| template.labels.contain_all(selector))
        })
    };
    for (id, findings) in &related.findings {
        if (id.kind != "Service" || !snapshot.services.contains_key(&id.key)) && is_backend(id) {
            report.add(snapshot, scope, id, findings.iter().map(|(finding, _)| finding.clone()).collect());
        }
    }
    for found in lookup.dangling.iter().filter(|_| scope.selector.is_none()) {
        let id = &found.object;
        let is_in_scope = if scope.only_changed {
            related.is_from_file(id)
        } else {
            in_namespace(&id.key) || found.service.is_some_and(in_namespace)
        };
        if is_in_scope {
            report.add(snapshot, scope, id, vec![found.finding.clone()]);
        }
    }
    report.add_namespaces(snapshot, scope);
    report.add_pools_and_slices(&lookup, snapshot, scope);
    if scope.selector.is_none() {
        report.add_reserving_pools(&lookup, snapshot, scope);
    }
    report.sort();
    report.unknown = input_gaps(snapshot, without_pods, new_services == report.services);
    report.unknown.retain(|gap| gap.kind != "Namespace" || !knows_namespaces);
    if report.findings.first().is_none_or(|finding| finding.severity != Severity::Problem) {
        report.unknown.extend(unseen.unknowns());
    }
    // These Services are already counted in the report for another set of manifests.
    if related.view.is_repeat {
        (report.services, report.unchecked_selectors, report.silenced) = (0, 0, 0);
    }
    report
}

impl Default for CheckReport {
    /// The report for no input.
    fn default() -> Self {
        Self {
            api_version: API_VERSION,
            kind: "CheckReport",
            services: 0,
            unchecked_selectors: 0,
            findings: Vec::new(),
            silenced: 0,
            unknown: Vec::new(),
            unread: Vec::new(),
            restore: None,
        }
    }
}

impl CheckReport {
    /// Adds the report for an input that was checked separately.
    pub(crate) fn merge(&mut self, other: Self) {
        self.services += other.services;
        self.unchecked_selectors += other.unchecked_selectors;
        self.silenced += other.silenced;
        self.findings.extend(other.findings);
        self.sort();
        self.unread.extend(other.unread);
        if let Some(restore) = other.restore {
            self.restore.get_or_insert_default().merge(restore);
        }
        for gap in other.unknown {
            if !self
                .unknown
                .iter()
                .any(|known| *known == gap || (gap.is_next_step() && known.kind == gap.kind))
            {
                self.unknown.push(gap);
            }
        }
    }

    /// Adds the reports for the sets of manifests in one repository.
    ///
    /// A set is a group of manifests that are checked together, such as the manifests of one environment. A finding that occurs in several
    /// sets is kept only once. The same applies to a finding that occurs in several rendered files, such as the overlays of one base.
    /// `is_rendered` returns whether a file is a rendered chart or kustomization.
    pub fn merge_sets(&mut self, reports: Vec<Self>, is_rendered: &dyn Fn(&str) -> bool) {
        let mut kept: Vec<(Diagnostic, BTreeSet<String>)> = Vec::new();
        let mut positions = foldhash::HashMap::default();
        for mut report in reports {
            for mut finding in std::mem::take(&mut report.findings) {
                let rendered = finding.file.clone().filter(|file| is_rendered(file));
                // A line number in the rendered text would not help the user.
                finding.line = finding.line.filter(|_| rendered.is_none());
                let file = finding.file.clone().filter(|_| rendered.is_none());
                let object = (finding.kind.clone(), finding.namespace.clone(), finding.name.clone());
                let key = (finding.severity.to_string(), finding.code, object, finding.message.clone(), file);
                let position = *positions.entry(key).or_insert(kept.len());
                match kept.get_mut(position) {
                    Some((first, others)) => {
                        others.extend(rendered.filter(|path| Some(path) != first.file.as_ref()));
                    }
                    None => kept.push((finding, BTreeSet::new())),
                }
            }
            self.merge(report);
        }
        for (mut finding, others) in kept {
            if !others.is_empty() {
                finding.message = format!("{} The same holds for {}.", finding.message, listed(others));
            }
            self.findings.push(finding);
        }
        self.sort();
    }

    /// Records that the input has LoadBalancerPools, but that some environments with LoadBalancer Services have no pool.
    pub fn add_unknown_pools(&mut self) {
        self.unknown.push(Unknown {
            kind: "LoadBalancerPool",
            why: "the environment of some LoadBalancer Services has no pools".to_owned(),
            means: "their addresses are not checked",
        });
    }

    /// Records input that was not read.
    pub fn add_unread(&mut self, file: String, line: Option<usize>, message: String) {
        self.unread.push(Unread { file, line, message });
    }

    /// Adds the findings for Namespaces whose annotation `require-pool` is not enforced.
    fn add_namespaces(&mut self, snapshot: &Snapshot, scope: &Scope) {
        for (name, required) in &snapshot.related.required_pools {
            let is_in_scope = scope.namespace.as_ref().is_none_or(|namespace| namespace == name)
                && scope.namespaces_read.as_ref().is_none_or(|read| read.contains(name));
            if is_in_scope || required.is_from_file {
                let finding = snapshot.unenforced_requirement(&(name.clone(), String::new()));
                self.add(
                    snapshot,
                    scope,
                    &ObjectId::new("Namespace", "", name),
                    finding.into_iter().collect(),
                );
            }
        }
    }

    /// Adds the findings for ranges, for pools, and for the health checks of EndpointSlices that come from files. For any other
    /// EndpointSlice, the health check findings are reported on its Service.
    fn add_pools_and_slices(&mut self, lookup: &Lookup<'_>, snapshot: &Snapshot, scope: &Scope) {
        let is_cluster_wide = scope.is_cluster_wide();
        for (id, findings) in lookup.balancers.of_pools().filter(|_| scope.selector.is_none()) {
            if is_cluster_wide || snapshot.related.is_from_file(id) {
                self.add(snapshot, scope, id, findings);
            }
        }
        for (id, finding) in service_pools::check(lookup).into_iter().chain(overlaps::check(snapshot)) {
            if scope.selector.is_none() && (is_cluster_wide || snapshot.related.is_from_file(&id)) {
                self.add(snapshot, scope, &id, vec![finding]);
            }
        }
        // Full ranges and pools are not reported for an input that has only manifests. Filling a pool exactly is not a fault, and a Service
        // that does not fit is already reported as rejected.
        if is_cluster_wide && scope.selector.is_none() && snapshot.has_stored_services() {
            for (id, finding) in lookup.origins.shortages() {
                self.add(snapshot, scope, &id, vec![finding]);
            }
        }
        for key in snapshot.health.of_service.keys() {
            let labels = || snapshot.services.get(key).and_then(|service| service.metadata.labels.clone());
            if scope.selector.as_ref().is_none_or(|selector| selector.matches(&labels().unwrap_or_default()))
            {
                let slices = health::of_service(snapshot, key).into_iter();
                for (id, findings) in slices.filter(|(id, _)| snapshot.related.is_from_file(id)) {
                    self.add(snapshot, scope, &id, findings);
                }
            }
        }
    }

    fn sort(&mut self) {
        self.findings.sort_by_cached_key(|finding| (finding.severity, Code::from_name(finding.code)));
    }

    pub(crate) fn add(&mut self, snapshot: &Snapshot, scope: &Scope, id: &ObjectId, findings: Vec<Finding>) {
        if id.kind != "Service" && snapshot.related.is_context(id) {
            return;
        }
        let source = snapshot.related.sources.get(id);
        let location = source.filter(|source| !source.file.is_empty());
        for finding in findings {
            // A note without a fix describes the Service; only `explain` shows it.
            let Some(fix) = finding.fix else { continue };
            // Every working NetworkPolicy restricts some traffic, so this finding is useful only when the user examines a single Service.
            if finding.reason == Code::NetworkPolicyRestricts.name() && !scope.advice {
                continue;
            }
            if is_ignored(snapshot.ignored_codes(id), finding.reason)
                || scope.ignore.iter().any(|rule| rule.matches(finding.reason, &id.key))
            {
                self.silenced += 1;
                continue;
            }
            let mut manifest_findings = snapshot.related.findings.get(id).into_iter().flatten();
            let exact_line =
                manifest_findings.find(|(candidate, _)| *candidate == finding).and_then(|(_, line)| *line);
            let field = Code::from_name(finding.reason).and_then(Code::field);
            let line = location.map(|location| {
                let field_line = location.fields.iter().find(|(name, _)| Some(*name) == field);
                exact_line.or(field_line.map(|(_, line)| *line)).unwrap_or(location.line)
            });
            self.findings.push(Diagnostic {
                severity: finding.severity,
                code: finding.reason,
                kind: id.kind.clone(),
                namespace: id.key.0.clone(),
                name: id.key.1.clone(),
                message: finding.message,
                fix,
                file: location.map(|location| location.file.to_string()),
                line,
                news: finding.news,
            });
        }
    }
}

/// Lists the gaps in the input. `without_pods` is the number of checked Services whose pods are unknown.
fn input_gaps(snapshot: &Snapshot, without_pods: usize, only_manifests: bool) -> Vec<Unknown> {
    let mut unknown = Vec::new();
    if without_pods > 0 {
        let denied =
            snapshot.missing().find(|(kind, _)| *kind == ObjectKind::Pods && snapshot.is_from_server);
        let absent =
            format!("the input has no pods or workload manifests for {}", counted(without_pods, "Service"));
        unknown.push(Unknown::of_kind(ObjectKind::Pods, denied.map_or(absent.as_str(), |(_, why)| why)));
    }
    if only_manifests && !snapshot.is_from_server {
        unknown.push(Unknown {
            kind: "Cluster",
            why: "the Services come from manifests".to_owned(),
            means: "pods are assumed to become ready, and conflicts with a cluster need --from-server",
        });
        return unknown;
    }
    if !snapshot.related.predicted_pods.is_empty() {
        let why = "pods are simulated from workload templates".to_owned();
        unknown.push(Unknown { kind: "Readiness", why, means: "they are assumed to be ready" });
    }
    // Most clusters do not have this project's CRDs, and most dumps have no Events. Such optional kinds are therefore reported as missing
    // only if an API server serves them but they could not be read.
    let is_worth_reporting = |kind: ObjectKind, why: &str| match kind {
        ObjectKind::Pods => without_pods == 0 && snapshot.is_from_server,
        ObjectKind::Nodes | ObjectKind::Slices | ObjectKind::Endpoints | ObjectKind::Cidrs => true,
        _ => snapshot.is_from_server && why != Snapshot::NOT_SERVED,
    };
    let missing = snapshot.missing().filter(|(kind, why)| is_worth_reporting(*kind, why));
    unknown.extend(missing.map(|(kind, why)| Unknown::of_kind(kind, why)));
    unknown.extend(snapshot.other_unknowns());
    unknown
}
