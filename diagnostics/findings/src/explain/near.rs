//! Finds pods that a Service nearly selects, because one label differs or because the pods are in another namespace.
//!
//! Pods with the same labels are compared only once, so the cost does not grow with the number of replicas.

use std::collections::{BTreeMap, HashMap};

use k8s_openapi::api::core::v1::Service;
use service_api::service::{spec_of, type_of};
use service_client::text::{Labels, Text};
use strsim::damerau_levenshtein;

use super::reason::Reason;
use super::report::{LabelDifference, NearMiss, TruncatedList};
use super::snapshot::Snapshot;

/// The maximum number of pods named in a near miss, which is a group of nearly selected pods.
const MAX_NAMED: usize = 5;
/// The maximum number of near misses for one Service.
const MAX_NEAR_MISSES: usize = 20;
/// The maximum edit distance between values that count as similar.
const MAX_EDIT_DISTANCE: usize = 2;

/// Returns the pods that a Service nearly selects. Other namespaces are searched only if the Service selects no pod in its own namespace,
/// because the same labels are often used in many namespaces.
pub(super) fn near_misses<'a>(
    snapshot: &'a Snapshot,
    selectors: &Selectors<'a>,
    service_namespace: &str,
    name: &str,
) -> Vec<NearMiss> {
    let index = &snapshot.index;
    let service = index.service(service_namespace, name).filter(|service| !service.external_name);
    let Some(selector) = service.and_then(|service| service.selector.as_ref()) else { return Vec::new() };
    let has_pods = index.pods_of(service_namespace, name) > 0;
    let mut groups: BTreeMap<_, TruncatedList<String>> = BTreeMap::new();
    for (namespace, in_namespace) in
        index.namespaces.iter().filter(|(namespace, _)| !has_pods || ***namespace == *service_namespace)
    {
        for (labels, pods) in in_namespace.pods.by_labels() {
            let is_same_namespace = **namespace == *service_namespace;
            let difference = if is_same_namespace { single_difference(selector, labels) } else { None };
            if difference.is_some() || (!is_same_namespace && labels.contain_all(selector)) {
                let other = (!has_pods).then(|| selectors.service_of(namespace, labels)).flatten();
                let group = groups.entry((&**namespace, difference, other)).or_default();
                group.count += pods.len();
                group.first.extend(pods.take(MAX_NAMED).map(|pod| pod.name.to_string()));
            }
        }
    }
    let mut found = Vec::new();
    for ((namespace, difference, other), mut pods) in groups {
        pods.first.sort();
        pods.first.truncate(MAX_NAMED);
        let elsewhere = format!("in namespace {namespace}; a Service selects only in its own namespace");
        let (reason, mut message, label) = match difference.map(describe) {
            Some((message, label)) => (Reason::OneLabelOff, message, Some(label)),
            None => (Reason::OtherNamespace, elsewhere, None),
        };
        message.extend(other.map(|other| format!("; already selected by Service {namespace}/{other}")));
        found.push(NearMiss { reason, message, namespace: namespace.to_owned(), label, pods });
    }
    found.sort_by_key(|near| std::cmp::Reverse(near.label.as_ref().map(|_| near.pods.count)));
    found.truncate(MAX_NEAR_MISSES);
    found
}

/// The selector of a Service, unless its type is ExternalName, which ignores the selector.
pub(super) fn effective_selector(service: &Service) -> Option<&BTreeMap<String, String>> {
    let spec = spec_of(service);
    spec.selector.as_ref().filter(|_| type_of(spec) != "ExternalName")
}

/// The name and the selector of a Service.
type NamedSelector<'a> = (&'a str, &'a BTreeMap<String, String>);

/// The selectors of all Services, by namespace and label. Unlike the snapshot's index, this includes those outside its subject.
pub(super) struct Selectors<'a>(HashMap<(&'a str, &'a str, &'a str), Vec<NamedSelector<'a>>>);

impl<'a> Selectors<'a> {
    pub(super) fn of(snapshot: &'a Snapshot) -> Self {
        let mut by_label: HashMap<_, Vec<NamedSelector<'a>>> = HashMap::new();
        for ((namespace, name), service) in &snapshot.services {
            let Some(selector) = effective_selector(service) else { continue };
            // A matching pod has every label of the selector, so its least used label is enough.
            let labels =
                selector.iter().map(|(key, value)| (namespace.as_str(), key.as_str(), value.as_str()));
            if let Some(label) = labels.min_by_key(|label| by_label.get(label).map_or(0, Vec::len)) {
                by_label.entry(label).or_default().push((name.as_str(), selector));
            }
        }
        Self(by_label)
    }

    /// The first Service that selects pods with these labels.
    fn service_of(&self, namespace: &'a str, labels: &'a Labels) -> Option<&'a str> {
        let candidates = labels.iter().filter_map(|(key, value)| self.0.get(&(namespace, &**key, &**value)));
        let matching = candidates.flatten().filter(|(_, selector)| {
            selector.iter().all(|(key, value)| labels.get(key).is_some_and(|label| **label == **value))
        });
        matching.map(|(name, _)| *name).min()
    }
}

/// A label that differs: its key, the value in the selector, and the label that the pod has instead.
pub(super) type Difference = (Text, Text, Option<(Text, Text)>);

/// Returns the difference if `labels` matches all but one of the selector's labels. Returns `None` if the selector matches or several
/// labels differ.
pub(super) fn single_difference(selector: &Labels, labels: &Labels) -> Option<Difference> {
    let mut differing = selector.iter().filter(|(key, value)| labels.get(key) != Some(value));
    let (Some((key, wanted)), None) = (differing.next(), differing.next()) else { return None };
    let actual = labels.get(key).map(|value| (key.clone(), value.clone()));
    let actual = actual
        .or_else(|| with_other_key(labels, key, wanted).filter(|(other, _)| selector.get(other).is_none()));
    if selector.iter().len() == 1 && !is_likely_mistake(key, wanted, actual.as_ref()) {
        return None;
    }
    Some((key.clone(), wanted.clone(), actual))
}

/// Returns a label difference both as a message and as structured data.
pub(super) fn describe((key, wanted, actual): Difference) -> (String, LabelDifference) {
    let message = match &actual {
        None => format!("missing label {key}={wanted}"),
        Some((other, value)) => format!("labeled {other}={value} instead of {key}={wanted}"),
    };
    let found = actual.filter(|(other, _)| *other == key).map(|(_, value)| value.to_string());
    (message, LabelDifference { key: key.to_string(), wanted: wanted.to_string(), found })
}

/// Finds a label that has the wanted value under another key. A key that is similar to `key` is preferred.
fn with_other_key(labels: &Labels, key: &str, wanted: &Text) -> Option<(Text, Text)> {
    let without_prefix = |key: &str| key.rsplit_once('/').map_or(key.to_owned(), |(_, name)| name.to_owned());
    let is_similar = |other: &str| {
        without_prefix(other) == without_prefix(key) || damerau_levenshtein(other, key) <= MAX_EDIT_DISTANCE
    };
    labels.iter().filter(|(_, value)| value == wanted).min_by_key(|(other, _)| !is_similar(other)).cloned()
}

/// Whether a differing label looks like a mistake.
///
/// This test is needed for a selector with a single label, because every unselected pod of the namespace differs from such a selector by
/// exactly one label.
fn is_likely_mistake(key: &str, wanted: &str, actual: Option<&(Text, Text)>) -> bool {
    actual.is_some_and(|(other, value)| {
        **other != *key
            || value.eq_ignore_ascii_case(wanted)
            || damerau_levenshtein(value, wanted) <= MAX_EDIT_DISTANCE
    })
}

/// Returns up to three names that are similar to `name`, the most similar first.
pub(super) fn near_names<'a>(name: &str, all: impl Iterator<Item = &'a str>) -> Vec<String> {
    let max_distance = (name.len() / 3).clamp(1, 4);
    let distance = |other: &str| {
        let is_substring = other.contains(name) || (name.contains(other) && other.len() > 2);
        let distance = damerau_levenshtein(name, other);
        if is_substring { distance.min(1) } else { distance }
    };
    let mut near: Vec<(usize, &str)> =
        all.map(|other| (distance(other), other)).filter(|(distance, _)| *distance <= max_distance).collect();
    near.sort_unstable();
    near.dedup();
    near.into_iter().take(3).map(|(_, name)| name.to_owned()).collect()
}
