//! An index of which Services select a pod, and which pods a Service selects.
//!
//! Watch events update this index incrementally, and a reconcile never rebuilds it. The pods of one workload have the same labels, so pods
//! are grouped by label set, and a selector is matched once per set instead of once per pod.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashMap;
use service_client::text::{Labels, Text};
use smallvec::SmallVec;

use crate::objects::Pod;

/// The pods and selectors of one namespace.
#[derive(Debug, Default)]
pub struct PodIndex {
    sets: HashMap<Labels, PodsWithLabels>,
    labels_by_pod: HashMap<Text, Labels>,
    services: HashMap<Text, Selection>,
    services_by_label: HashMap<(Text, Text), Vec<Text>>,
}

#[derive(Debug, Default)]
struct PodsWithLabels {
    pods: BTreeMap<Text, Arc<Pod>>,
    services: Vec<Text>,
}

#[derive(Debug)]
struct Selection {
    selector: Labels,
    sets: Vec<Labels>,
}

/// A change of a pod.
#[derive(Debug)]
pub struct PodChange {
    /// The pod before the change, or `None` if it is new.
    pub old: Option<Arc<Pod>>,
    /// The pod after the change, or `None` if it was deleted.
    pub new: Option<Arc<Pod>>,
    /// The Services that selected the pod before or select it now. The `bool` is true if the pod joined or left that Service.
    pub services: SmallVec<(Text, bool), 2>,
}

impl PodIndex {
    /// Adds or updates a pod.
    pub fn apply(&mut self, pod: Pod, labels: &Labels) -> PodChange {
        let name = Arc::clone(&pod.name);
        let outdated_labels = self.labels_by_pod.get(&name).filter(|old| *old != labels).cloned();
        let mut change = match outdated_labels {
            Some(_) => self.remove(&name),
            None => PodChange { old: None, new: None, services: SmallVec::new() },
        };
        if !self.sets.contains_key(labels) {
            self.add_label_set(labels);
        }
        self.labels_by_pod.entry(Arc::clone(&name)).or_insert_with(|| labels.clone());
        let Some(set) = self.sets.get_mut(labels) else { return change };
        let new = Arc::new(pod);
        if let Some(old) = set.pods.insert(name, Arc::clone(&new)) {
            change.services = set.services.iter().map(|s| (Arc::clone(s), false)).collect();
            change.old = Some(old);
        } else {
            for service in &set.services {
                match change.services.iter_mut().find(|(selected_before, _)| selected_before == service) {
                    Some((_, has_joined_or_left)) => *has_joined_or_left = false,
                    None => change.services.push((Arc::clone(service), true)),
                }
            }
        }
        change.new = Some(new);
        change
    }

    /// Removes a pod.
    pub(crate) fn remove(&mut self, name: &str) -> PodChange {
        let mut change = PodChange { old: None, new: None, services: SmallVec::new() };
        let Some(labels) = self.labels_by_pod.remove(name) else { return change };
        if let Some(set) = self.sets.get_mut(&labels) {
            change.old = set.pods.remove(name);
            change.services = set.services.iter().map(|s| (Arc::clone(s), true)).collect();
            if set.pods.is_empty() {
                self.remove_label_set(&labels);
            }
        }
        change
    }

    fn add_label_set(&mut self, labels: &Labels) {
        let mut services = Vec::new();
        for pair in labels.iter() {
            for name in self.services_by_label.get(pair).into_iter().flatten() {
                if let Some(selection) = self.services.get_mut(name)
                    && labels.contain_all(&selection.selector)
                {
                    selection.sets.push(labels.clone());
                    services.push(Arc::clone(name));
                }
            }
        }
        self.sets.insert(labels.clone(), PodsWithLabels { pods: BTreeMap::new(), services });
    }

    fn remove_label_set(&mut self, labels: &Labels) {
        let Some(set) = self.sets.remove(labels) else { return };
        for name in set.services {
            if let Some(selection) = self.services.get_mut(&name) {
                selection.sets.retain(|s| s != labels);
            }
        }
    }

    /// Sets the selector of a Service. A Service without a selector selects no pods.
    pub(crate) fn select(&mut self, service: &Text, selector: Option<&Labels>) {
        if self.services.get(service).map(|s| &s.selector) == selector {
            return;
        }
        if let Some(selection) = self.services.remove(service) {
            for labels in &selection.sets {
                if let Some(set) = self.sets.get_mut(labels) {
                    set.services.retain(|s| s != service);
                }
            }
            for pair in selection.selector.iter() {
                let Some(names) = self.services_by_label.get_mut(pair) else { continue };
                names.retain(|n| n != service);
                if names.is_empty() {
                    self.services_by_label.remove(pair);
                }
            }
        }
        let Some(selector) = selector else { return };
        let mut sets = Vec::new();
        for (labels, set) in self.sets.iter_mut().filter(|(labels, _)| labels.contain_all(selector)) {
            set.services.push(Arc::clone(service));
            sets.push(labels.clone());
        }
        self.services.insert(Arc::clone(service), Selection { selector: selector.clone(), sets });
        // A matching pod has every label of the selector, so it is enough to index the Service under one of them. Choosing the least used
        // label keeps the lists short when selectors share a label, as the selectors in Helm charts do.
        if let Some(pair) =
            selector.iter().min_by_key(|pair| self.services_by_label.get(*pair).map_or(0, Vec::len))
        {
            self.services_by_label.entry(pair.clone()).or_default().push(Arc::clone(service));
        }
    }

    /// The pods a Service selects, in a fixed order.
    pub fn pods_of(&self, service: &str) -> impl Iterator<Item = &Arc<Pod>> {
        let sets = self.services.get(service).into_iter().flat_map(|s| &s.sets);
        sets.filter_map(|labels| self.sets.get(labels)).flat_map(|set| set.pods.values())
    }

    /// The pod of this name, if the Service selects it.
    #[must_use]
    pub fn pod_of(&self, service: &str, pod: &str) -> Option<&Arc<Pod>> {
        let set = self.sets.get(self.labels_by_pod.get(pod)?)?;
        set.services.iter().any(|s| &**s == service).then(|| set.pods.get(pod)).flatten()
    }

    /// The Services that select the pod of this name.
    #[must_use]
    pub fn services_of(&self, pod: &str) -> &[Text] {
        self.labels_by_pod.get(pod).and_then(|labels| self.sets.get(labels)).map_or(&[], |set| &set.services)
    }

    /// The pod of this name, and its labels.
    #[must_use]
    pub fn get(&self, pod: &str) -> Option<(&Arc<Pod>, &Labels)> {
        let labels = self.labels_by_pod.get(pod)?;
        Some((self.sets.get(labels)?.pods.get(pod)?, labels))
    }

    /// How many pods a Service selects.
    #[must_use]
    pub fn count(&self, service: &str) -> usize {
        let sets = self.services.get(service).into_iter().flat_map(|s| &s.sets);
        sets.filter_map(|labels| self.sets.get(labels)).map(|set| set.pods.len()).sum()
    }

    /// The Services that have at least one pod for which `test` returns true.
    #[must_use]
    pub fn services_with(&self, test: impl Fn(&Pod) -> bool) -> Vec<Text> {
        let matching =
            self.sets.values().filter(|set| !set.services.is_empty() && set.pods.values().any(|p| test(p)));
        let mut names: Vec<Text> = matching.flat_map(|set| set.services.iter().cloned()).collect();
        names.sort();
        names.dedup();
        names
    }

    /// All pods, grouped by their labels.
    pub fn by_labels(&self) -> impl Iterator<Item = (&Labels, impl ExactSizeIterator<Item = &Arc<Pod>>)> {
        self.sets.iter().map(|(labels, set)| (labels, set.pods.values()))
    }

    /// Names of all pods.
    pub fn names(&self) -> impl Iterator<Item = &Text> {
        self.labels_by_pod.keys()
    }
}
