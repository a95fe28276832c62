//! Why a selector matches no pods, and which pods it was probably meant for.

use std::cmp::Reverse;
use std::path::Path;

use foldhash::HashMap;
use service_client::objects::ObjectKind;
use service_client::text::{Labels, Text};
use strsim::osa_distance;

use super::absence::{Absent, Confidence};
use super::{Case, names};
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::near::effective_selector;
use crate::explain::related::{ObjectId, Template, selects};
use crate::explain::snapshot::Snapshot;
use crate::words::listed;

/// The maximum number of candidates scored per index entry. This limits the cost of a suggestion, and never suppresses the finding itself.
const MAX_CANDIDATES: usize = 50;
const SET_AT_RUN_TIME: &str = "The application may set that label at run time.";

/// Something that a selector may have been meant to match: either a group of pods with the same labels, or a workload's pod template.
struct Candidate<'a> {
    namespace: &'a str,
    name: &'a str,
    description: String,
    labels: &'a Labels,
    template: Option<&'a Template>,
    has_service: bool,
}

impl Candidate<'_> {
    /// Identifies the workload, or the pod itself if the candidate is a stored pod.
    fn id(&self) -> ObjectId {
        ObjectId::described(self.namespace, &self.description)
    }

    /// Whether the candidate is a long-running workload that no Service selects.
    fn lacks_service(&self) -> bool {
        !self.has_service && !matches!(self.description.split(' ').next(), Some("Job" | "CronJob"))
    }
}

/// Every distinct set of pod labels. The maps hold positions in `all`.
#[derive(Default)]
pub(super) struct LabelIndex<'a> {
    all: Vec<Candidate<'a>>,
    by_namespace: HashMap<&'a str, Vec<usize>>,
    /// Workloads by namespace and the folder of their file.
    by_folder: HashMap<(&'a str, Option<&'a Path>), Vec<usize>>,
    /// Candidates by namespace and label value.
    by_value: HashMap<(&'a str, &'a str), Vec<usize>>,
    /// Candidates by label key and value, across all namespaces.
    by_label: HashMap<(&'a str, &'a str), Vec<usize>>,
}

impl<'a> LabelIndex<'a> {
    fn new(snapshot: &'a Snapshot) -> Self {
        let mut index = Self::default();
        let mut add = |namespace: &'a str, name: &'a str, description, labels, template| {
            index.all.push(Candidate { namespace, name, description, labels, template, has_service: false });
        };
        for (namespace, in_namespace) in &snapshot.index.namespaces {
            for (labels, mut pods) in in_namespace.pods.by_labels() {
                let Some(pod) = pods.find(|pod| !pod.finished) else { continue };
                add(namespace, &pod.name, snapshot.describe_pod(namespace, pod), labels, None);
            }
        }
        for (ObjectId { kind, key: (namespace, name) }, template) in &snapshot.related.templates {
            add(namespace, name, format!("{kind} {name}"), &template.labels, Some(template));
        }
        index
            .all
            .sort_by_key(|candidate| (candidate.namespace, candidate.template.is_some(), candidate.name));
        for (position, candidate) in index.all.iter().enumerate() {
            index.by_namespace.entry(candidate.namespace).or_default().push(position);
            if candidate.template.is_some() {
                let folder = snapshot.related.directory_of(&candidate.id());
                index.by_folder.entry((candidate.namespace, folder)).or_default().push(position);
            }
            for (key, value) in candidate.labels.iter() {
                index.by_value.entry((candidate.namespace, value)).or_default().push(position);
                index.by_label.entry((key, value)).or_default().push(position);
            }
        }
        // The snapshot's index lacks the Services that are not being explained.
        for ((namespace, _), service) in &snapshot.services {
            let pairs = effective_selector(service).into_iter().flatten();
            let selector: Labels =
                pairs.map(|(key, value)| (Text::from(&**key), Text::from(&**value))).collect();
            for position in index.matching(namespace, &selector) {
                index.all[position].has_service = true;
            }
        }
        index
    }

    fn candidates_at(&self, positions: Option<&'a Vec<usize>>) -> impl Iterator<Item = &Candidate<'a>> {
        positions.into_iter().flatten().map(|position| &self.all[*position])
    }

    /// The positions of the candidates that a selector matches in a namespace.
    fn matching(&self, namespace: &str, selector: &Labels) -> Vec<usize> {
        let lists = selector.iter().map(|(_, value)| self.by_value.get(&(namespace, &**value)));
        let shortest = lists.min_by_key(|positions| positions.map_or(0, Vec::len)).flatten();
        shortest
            .into_iter()
            .flatten()
            .copied()
            .filter(|position| self.all[*position].labels.contain_all(selector))
            .collect()
    }

    /// The candidates that the selector matches in any namespace.
    fn matches_in_any_namespace(&'a self, selector: &'a Labels) -> impl Iterator<Item = &'a Candidate<'a>> {
        let lists = selector.iter().map(|(key, value)| self.by_label.get(&(&**key, &**value)));
        let shortest = lists.min_by_key(|positions| positions.map_or(0, Vec::len)).flatten();
        self.candidates_at(shortest).take(MAX_CANDIDATES).filter(|other| other.labels.contain_all(selector))
    }

    /// The candidates worth comparing with a Service, the most similar first.
    fn similar_candidates(
        &'a self,
        namespace: &'a str,
        name: &'a str,
        folder: Option<&'a Path>,
        selector: &'a Labels,
    ) -> Vec<(usize, &'a Candidate<'a>)> {
        let values = selector.iter().map(|(_, value)| &**value).chain([name]);
        let lists = values
            .map(|value| self.by_value.get(&(namespace, value)))
            .chain([self.by_namespace.get(namespace), self.by_folder.get(&(namespace, folder))]);
        let candidates = lists.flat_map(|positions| self.candidates_at(positions).take(MAX_CANDIDATES));
        let mut scored: Vec<_> = candidates.map(|other| (similarity(selector, name, other), other)).collect();
        scored.sort_by_key(|(score, _)| Reverse(*score));
        scored
    }
}

pub(super) fn check(case: &Case<'_, '_>) -> Option<Finding> {
    let selector = case.service.selector.as_ref().filter(|_| case.explanation.counts.selected == 0)?;
    let related = &case.snapshot.related;
    // If the input has no Pods, the selector can only be compared with pod templates. Published endpoints then prove that the selector is
    // correct.
    if related.manual_endpoints.contains(case.key)
        || (!case.pods_known && (related.templates.is_empty() || case.snapshot.has_endpoints(case.service)))
    {
        return None;
    }
    let index: &LabelIndex<'_> = case.lookup.labels.get_or_init(|| LabelIndex::new(case.snapshot));
    let matching = index.matching(&case.key.0, selector).into_iter().map(|position| &index.all[position]);
    // A workload that wants replicas says more than a predecessor that is scaled to zero.
    let best = matching.min_by_key(|other| {
        other.template.map(|template| template.replicas == Some(0) || template.lacks_nodes)
    });
    let mut finding = if let Some(other @ Candidate { template: Some(template), .. }) = best {
        let finding = no_replicas_finding(case, other, template);
        if template.stored { finding } else { case.adjust_for_absence(Absent::Autoscaler, finding) }
    } else {
        no_match_finding(case, index, selector)?
    };
    finding.message =
        format!("The selector {} matches no pods. {}", format_labels(selector), finding.message);
    Some(finding)
}

/// The finding for a selector that matches a workload's pod template, when that workload has no pods.
fn no_replicas_finding(case: &Case<'_, '_>, candidate: &Candidate<'_>, template: &Template) -> Finding {
    let workload = case.snapshot.related.unambiguous_name(&case.key.0, &candidate.description);
    // Only a Deployment has a condition for a refusal.
    let event = case.snapshot.last_warning(&candidate.id());
    let event = event.map(|event| event.message.clone() + &case.snapshot.age_of(event));
    let (cause, news, fix) = match template.failure.as_ref().or(event.as_ref()) {
        _ if template.replicas == Some(0) => {
            let cause = format!("{workload} is scaled to 0 replicas.");
            (cause.clone(), Some(cause), Fix::ScaleUp)
        }
        _ if template.lacks_nodes => {
            let cause = format!("{workload} wants no pods, because no Node is eligible.");
            (cause.clone(), Some(cause), Fix::MakeNodeEligible)
        }
        Some(failure) => {
            // The API server's message begins with the name of the refused pod.
            let refusal =
                failure.split_once(" is forbidden: ").map_or(failure.as_str(), |(_, refusal)| refusal);
            let [cause, news] = [failure, refusal].map(|why| format!("{workload} cannot create pods: {why}"));
            (cause, Some(news), Fix::InspectWorkload)
        }
        None => (format!("{workload} matches it but has no pods."), None, Fix::InspectWorkload),
    };
    Code::NoPods.problem_if(template.stored, cause).with_fix(fix).with_news(news)
}

/// The finding for a selector that matches nothing in its namespace. Returns `None` if the input has too little information about the
/// Service's pods, or if the mistake is in a workload's pod template and is reported on that workload.
fn no_match_finding(case: &Case<'_, '_>, index: &LabelIndex<'_>, selector: &Labels) -> Option<Finding> {
    let (namespace, name) = case.key;
    let related = &case.snapshot.related;
    let id = ObjectId::service(case.key);
    let is_live = case.pods_known && !case.is_new();
    // On a cluster, the workload may have been deleted. A pod that has another Service then belongs to another application.
    let is_stored = is_live && !case.is_changed();
    let may_suggest = |other: &Candidate<'_>| !is_stored || other.lacks_service();
    let mut similar = index.similar_candidates(namespace, name, related.directory_of(&id), selector);
    // A missing role is an outage, but the selector is not its cause.
    let awaits_role = similar
        .iter()
        .copied()
        .find(|(_, other)| is_live && may_set_labels_at_run_time(case, selector, other, true));
    similar.retain(|(_, other)| may_suggest(other));
    // The selector is assumed to have a typo if the best candidate scores more than `NEAR_MATCH_SCORE` per label of the selector.
    let typo = similar
        .first()
        .filter(|(score, _)| case.pods_known && *score > NEAR_MATCH_SCORE * selector.iter().len());
    let likely_intended =
        similar.iter().filter(|(score, other)| is_likely_intended(case, selector, *score, other));
    // Among equally good workloads, prefer the workload that is in the same folder as the Service.
    let intended = typo
        .into_iter()
        .chain(likely_intended)
        .min_by_key(|(_, other)| !related.are_in_same_folder(&id, &other.id()));
    let closest = awaits_role.or(intended.or(similar.first()).copied());
    let mut hint = describe_closest(case, index, selector, closest);
    if awaits_role.is_some() {
        hint = format!("{hint} {SET_AT_RUN_TIME}");
    }
    let news = closest.map(|_| format!("No pod matches the selector. {hint}"));
    let unverified_note = |cause: String| Some(Code::NoPods.note(cause).with_fix(Fix::CheckOnCluster));
    let labels: Vec<_> = selector.iter().map(|(key, value)| (&**key, &**value)).collect();
    let adjust_for_missing_pods = |workload, finding: Finding| {
        Some(case.adjust_for_absence(Absent::Pods { labels: &labels, workload }, finding.with_news(news)))
    };
    let confidences = similar.iter().map(|(score, other)| confidence(case, selector, *score, other));
    let best_confidence = confidences.max().unwrap_or(Confidence::None);

    if awaits_role.is_some() {
        return adjust_for_missing_pods(
            best_confidence,
            Code::NoPods.problem(hint).with_fix(Fix::CheckElection),
        );
    }
    let elsewhere = index
        .matches_in_any_namespace(selector)
        .find(|other| may_suggest(other))
        .filter(|other| case.pods_known || other.lacks_service());
    if let Some(other) =
        elsewhere.filter(|_| best_confidence < Confidence::Certain || case.snapshot.knows(ObjectKind::Pods))
    {
        let hint = intended.map_or_default(|_| format!(" {hint}"));
        let workload = related.unambiguous_name(other.namespace, &other.description);
        let other_namespace = other.namespace;
        let cause = format!(
            "It matches {workload} in namespace {other_namespace}, but the Service is in {namespace}.{hint}"
        );
        if related.assumes_namespace(&id) || related.assumes_namespace(&other.id()) {
            return unverified_note(format!(
                "{cause} One of the two manifests has no namespace, so both may be applied to the same namespace."
            ));
        }
        let other_namespace_confidence =
            match (other.lacks_service(), related.are_in_same_folder(&id, &other.id())) {
                (true, true) => Confidence::Certain,
                (false, false) => Confidence::None,
                _ => Confidence::Possible,
            };
        return adjust_for_missing_pods(
            best_confidence.max(other_namespace_confidence),
            Code::NoPods.problem(cause).with_fix(Fix::UseSameNamespace),
        );
    }
    if let Some((_, other)) = intended.or(similar.first()).filter(|_| !is_live)
        && may_set_labels_at_run_time(case, selector, other, false)
    {
        return unverified_note(format!("{hint} {SET_AT_RUN_TIME}"));
    }
    if (intended.is_none() && !case.pods_known)
        || similar.iter().any(|(_, other)| is_rejected_for_labels(case, selector, other))
    {
        return None;
    }
    // Unless a workload seems to be meant, the selector may well be correct.
    let lacks_evidence = intended.is_none()
        && (is_stored
            || (is_live && related.templates.is_empty() && similar.iter().all(|(score, _)| *score == 0)));
    let finding = Code::NoPods.problem(hint);
    adjust_for_missing_pods(
        best_confidence,
        if lacks_evidence { finding.with_fix(Fix::CheckReplicas) } else { finding },
    )
}

/// Compares the selector with the closest candidate, or says why there is none.
fn describe_closest(
    case: &Case<'_, '_>,
    index: &LabelIndex<'_>,
    selector: &Labels,
    closest: Option<(usize, &Candidate<'_>)>,
) -> String {
    let (namespace, related) = (case.key.0.as_str(), &case.snapshot.related);
    let describe = |other: &Candidate<'_>| related.unambiguous_name(other.namespace, &other.description);
    let mut unreadable = related.unreadable.iter();
    match closest {
        Some((0, other)) => {
            let labels =
                if other.labels.is_empty() { "no labels".to_owned() } else { format_labels(other.labels) };
            format!("For comparison, {} has {labels}.", describe(other))
        }
        Some((_, other)) => {
            format!("The closest is {}, which {}.", describe(other), differences(selector, other.labels))
        }
        None if index.by_namespace.contains_key(namespace) => {
            format!("The closest pods in namespace {namespace} have other Services.")
        }
        None if unreadable.any(|(kind, _)| ["Deployment", "StatefulSet", "DaemonSet"].contains(kind)) => {
            format!("No pods were found in namespace {namespace}.")
        }
        None => format!("No pods or workloads were found in namespace {namespace}."),
    }
}

/// How strongly the input suggests that the Service is meant for a workload.
fn confidence(case: &Case<'_, '_>, selector: &Labels, score: usize, other: &Candidate<'_>) -> Confidence {
    let is_in_same_folder =
        case.snapshot.related.are_in_same_folder(&ObjectId::service(case.key), &other.id());
    let is_typo = score > NEAR_MATCH_SCORE * selector.iter().len();
    let has_same_name = names::words(other.name) == names::words(&case.key.1);
    let has_port = other.template.is_some_and(|template| declares_target_port(case, template));
    let may_have_port = has_port || other.template.is_some_and(|template| template.ports.is_empty());
    let is_certain = if is_in_same_folder {
        is_typo || is_likely_intended(case, selector, score, other)
    } else {
        other.lacks_service() && (is_typo || has_same_name || (!case.pods_known && has_port))
    };
    let could_serve = other.lacks_service() && may_have_port;
    if is_certain {
        Confidence::Certain
    } else if is_in_same_folder && (could_serve || (score > 0 && has_port)) {
        Confidence::Likely
    } else if is_in_same_folder || could_serve {
        Confidence::Possible
    } else {
        Confidence::None
    }
}

/// Whether the mistake is in the pod template of a manifest rather than in the Service. In that case, the workload's own selector does not
/// match the template either. That mismatch is reported separately.
fn is_rejected_for_labels(case: &Case<'_, '_>, selector: &Labels, other: &Candidate<'_>) -> bool {
    let id = other.id();
    let workload_selector = other.template.and_then(|template| template.selector.as_ref());
    case.snapshot.related.are_in_same_folder(&id, &ObjectId::service(case.key))
        && workload_selector.is_some_and(|workload_selector| {
            selects(workload_selector, selector) && !selects(workload_selector, other.labels)
        })
}

/// Whether a template declares a target port of the Service.
fn declares_target_port(case: &Case<'_, '_>, template: &Template) -> bool {
    let mut targets = case.service.ports.iter().filter_map(|port| port.target_number(&template.ports));
    targets.any(|target| template.ports.iter().any(|port| port.number == target))
}

/// Whether a workload has no Service, and its labels, its name or its ports suggest that this Service is meant for it.
fn is_likely_intended(case: &Case<'_, '_>, selector: &Labels, score: usize, other: &Candidate<'_>) -> bool {
    other.lacks_service()
        && (2 * score > EXACT_MATCH_SCORE * selector.iter().len()
            || names::words(other.name) == names::words(&case.key.1)
            || (!case.pods_known
                && other.template.is_some_and(|template| declares_target_port(case, template))))
}

/// Whether the candidate's pods may set the missing labels at run time, as replicated databases do after an election. If the pods are
/// running (`is_live`), they may also have another role at the moment.
fn may_set_labels_at_run_time(
    case: &Case<'_, '_>,
    selector: &Labels,
    other: &Candidate<'_>,
    is_live: bool,
) -> bool {
    const ROLES: [&[&str]; 2] = [
        &["active", "leader", "master", "primary"],
        &["follower", "replica", "secondary", "slave", "standby"],
    ];
    let runs_kubectl =
        case.snapshot.related.self_labeling.contains(&(case.key.0.clone(), other.description.clone()));
    let is_role = |key: &str, value: &str| {
        ROLES.into_iter().flatten().any(|role| value == *role || key.to_lowercase().ends_with(role))
    };
    let has_matching_label = selector.iter().any(|(key, wanted)| other.labels.get(key) == Some(wanted));
    selector.iter().all(|(key, wanted)| match other.labels.get(key) {
        None => runs_kubectl || (selector.iter().len() > 1 && is_role(key, wanted)),
        Some(value) if value == wanted => true,
        Some(value) => {
            let is_synonym =
                ROLES.iter().any(|words| words.contains(&&**value) && words.contains(&&**wanted));
            // `version=master` names a branch, so the key or the pod's own value must suggest a role too.
            let has_other_role = is_role(key, value) || key.to_lowercase().ends_with("role");
            is_live
                && has_matching_label
                && is_role(key, wanted)
                && has_other_role
                && !is_synonym
                && !is_misspelled(value, wanted)
        }
    })
}

fn is_misspelled(value: &str, wanted: &str) -> bool {
    value.eq_ignore_ascii_case(wanted) || osa_distance(value, wanted) <= 2
}

/// The similarity score for a label that matches the selector exactly.
const EXACT_MATCH_SCORE: usize = 8;
/// The similarity score for a label that looks like a mistake, and for a workload that has the same name as the Service.
const NEAR_MATCH_SCORE: usize = 7;

fn similarity(selector: &Labels, service: &str, candidate: &Candidate<'_>) -> usize {
    let label_score = |(key, wanted): &(Text, Text)| match candidate.labels.get(key) {
        Some(value) if value == wanted => EXACT_MATCH_SCORE,
        Some(value) if is_misspelled(value, wanted) => NEAR_MATCH_SCORE,
        _ if candidate.labels.iter().any(|(_, value)| value == wanted) => NEAR_MATCH_SCORE,
        Some(value) if value.contains(&**wanted) || wanted.contains(&**value) => 2,
        _ => 0,
    };
    let name_score =
        if candidate.name == service || candidate.labels.iter().any(|(_, value)| &**value == service) {
            NEAR_MATCH_SCORE
        } else {
            usize::from(candidate.name.starts_with(service) || service.starts_with(candidate.name))
        };
    selector.iter().map(label_score).sum::<usize>() + name_score
}

fn differences(selector: &Labels, labels: &Labels) -> String {
    let differing = selector.iter().filter(|(key, wanted)| labels.get(key) != Some(wanted));
    listed(differing.map(|(key, wanted)| {
        let same_key = labels.iter().find(|(other, _)| other == key);
        let same_value =
            || labels.iter().find(|(other, value)| value == wanted && selector.get(other).is_none());
        match same_key.or_else(same_value) {
            Some((other, value)) => format!("has {other}={value} instead of {key}={wanted}"),
            None => format!("lacks {key}={wanted}"),
        }
    }))
}

pub(super) fn format_labels(labels: &Labels) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}
