//! The index of a repository's definitions. It resolves each reference to the definitions that are nearest in the folder tree.
//!
//! Several files may define the same object. A definition is identified by its position in the input, and an object by the position of its
//! first definition. A "name" is a lookup key, such as an object name or a label. A "hint" is an optional reference: it adds a few nearby
//! objects, so that a finding about a wrong reference can suggest the intended target.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use foldhash::{HashMap, HashSet};

use super::definition::{Definition, Links, Name, Role};
use super::file::File;

/// A hint adds definitions from the files before and after the referring file, in path order. This is the limit for each side.
const MAX_HINTS_PER_SIDE: usize = 16;

/// Maps each referenced object to the distinct definitions that were chosen for it.
pub(super) type Resolved = BTreeMap<usize, Vec<usize>>;

pub(super) struct Index<'a> {
    files: &'a [File],
    definitions: &'a [Definition],
    /// The object of each definition.
    objects: &'a [usize],
    links: Vec<Links>,
    by_object: HashMap<usize, Vec<usize>>,
    /// The definitions that have each name, sorted by the path of their file.
    by_name: HashMap<Name, Vec<usize>>,
}

impl<'a> Index<'a> {
    pub(super) fn new(files: &'a [File], definitions: &'a [Definition], objects: &'a [usize]) -> Self {
        let links: Vec<Links> = definitions.iter().map(Definition::links).collect();
        let mut by_object: HashMap<usize, Vec<usize>> = HashMap::default();
        let mut by_name: HashMap<Name, Vec<usize>> = HashMap::default();
        let mut sorted: Vec<usize> = (0..definitions.len()).collect();
        sorted.sort_by_key(|position| &files[definitions[*position].file].path);
        for position in sorted {
            by_object.entry(objects[position]).or_default().push(position);
            for name in &links[position].names {
                by_name.entry(name.clone()).or_default().push(position);
            }
        }
        if !definitions.iter().any(|definition| definition.role == Role::Pool) {
            by_name.remove(&Name::Balancers);
        }
        Self { files, definitions, objects, links, by_object, by_name }
    }

    pub(super) fn file(&self, definition: usize) -> &'a File {
        &self.files[self.definitions[definition].file]
    }

    /// The definitions of `object` that the definition `from` can refer to. Definitions for a different environment are left out.
    pub(super) fn visible(&self, from: usize, object: usize) -> impl Iterator<Item = usize> {
        self.by_object[&object]
            .iter()
            .copied()
            .filter(move |to| self.file(from).may_share_cluster_with(self.file(*to)))
    }

    fn nearest(&self, from: usize, object: usize) -> impl Iterator<Item = usize> {
        let closeness = move |to| self.file(from).closeness(self.file(to));
        let best = self.visible(from, object).map(closeness).max();
        self.visible(from, object).filter(move |to| Some(closeness(*to)) == best)
    }

    fn named(&self, name: &Name) -> &[usize] {
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    /// Whether the definition `to` matches a reference. A name contains only one label of a selector, so this function compares the
    /// remaining labels.
    fn matches(&self, from: usize, name: &Name, to: usize) -> bool {
        let (referrer, other) = (&self.links[from], &self.links[to]);
        let has_labels = match name {
            Name::Pods(_) => referrer.labels.iter().all(|label| other.labels.contains(label)),
            Name::Selectors(_) => other.labels.iter().all(|label| referrer.labels.contains(label)),
            _ => true,
        };
        has_labels && self.file(from).may_share_cluster_with(self.file(to))
    }

    /// Returns the nearest definitions of each object that matches a reference. An object matches if any of its definitions does.
    fn targets(&self, from: usize, name: &Name) -> Vec<usize> {
        let matching = self.named(name).iter().filter(|to| self.matches(from, name, **to));
        let objects: BTreeSet<usize> = matching.map(|to| self.objects[*to]).collect();
        objects.into_iter().flat_map(|object| self.nearest(from, object)).collect()
    }

    /// Keeps the `targets` that belong with the definition `from`, rather than with another definition of the same referring object.
    ///
    /// A target is kept in two cases:
    ///
    /// 1. Seen from the target, the nearest definition of the referring object is `from` or an identical copy.
    /// 2. The target is nearer to `from` than all targets kept in case 1.
    fn targets_belonging_with(&self, from: usize, name: &Name, targets: &[usize]) -> Vec<usize> {
        let is_copy = |other: usize| self.is_copy(from, other);
        let (mut kept, others): (Vec<usize>, Vec<usize>) =
            targets.iter().partition(|to| self.nearest(**to, self.objects[from]).any(is_copy));
        let closeness = |to: &usize| self.file(from).closeness(self.file(*to));
        let best = kept.iter().map(closeness).max();
        kept.extend(others.into_iter().filter(|to| Some(closeness(to)) > best));
        if matches!(name, Name::Pods(_)) {
            // Example manifests that reuse object names usually reuse labels too. For such manifests, keep only the nearest workloads.
            let nearest = kept.iter().filter(|to| self.matches(from, name, **to)).map(closeness).max();
            let is_example = self.has_variants(from);
            kept.retain(|to| Some(closeness(to)) >= nearest || !(is_example || self.has_variants(*to)));
        }
        kept
    }

    /// Whether the object that is defined at `position` has another, different definition for the same environment.
    fn has_variants(&self, position: usize) -> bool {
        self.visible(position, self.objects[position]).any(|other| {
            self.file(other).environment == self.file(position).environment && !self.is_copy(position, other)
        })
    }

    fn is_copy(&self, one: usize, other: usize) -> bool {
        self.definitions[one].digest == self.definitions[other].digest
    }

    /// Returns a few of the objects that have `name`, from the files that are next to the file of `from` in path order.
    fn objects_in_adjacent_files(&self, from: usize, name: &Name) -> Vec<usize> {
        let all = self.named(name);
        let (before, after) =
            all.split_at(all.partition_point(|to| self.file(*to).path < self.file(from).path));
        let matches = |to: &&usize| self.matches(from, name, **to);
        // Policies are not limited, because any one of them may allow the traffic in question.
        let limit = if matches!(name, Name::Policies(_)) { all.len() } else { MAX_HINTS_PER_SIDE };
        let before = before.iter().rev().filter(matches).take(limit);
        before.chain(after.iter().filter(matches).take(limit)).map(|to| self.objects[*to]).collect()
    }

    /// For a reference that matches nothing, returns the names under which the intended object may be found.
    fn fallback_names(&self, from: usize, name: &Name) -> Vec<Name> {
        match name {
            Name::Pods(_) => self.links[from].labels.iter().cloned().map(Name::AnyPods).collect(),
            Name::Service((_, name)) | Name::AnyService(name) => {
                vec![Name::AnyService(name.clone()), Name::AnyService(String::new())]
            }
            _ => Vec::new(),
        }
    }

    /// The other objects that are needed to check `subjects`.
    pub(super) fn resolve(&self, subjects: &[usize]) -> Resolved {
        let subject_objects: HashSet<usize> = subjects.iter().map(|subject| self.objects[*subject]).collect();
        let mut resolved = Resolved::new();
        let mut hints = VecDeque::new();
        let mut pending = subjects.to_vec();
        while let Some(from) = pending.pop() {
            hints.extend(self.links[from].hints.iter().map(|name| (from, name.clone())));
            for name in &self.links[from].references {
                let targets = self.targets(from, name);
                if !targets.iter().any(|to| self.matches(from, name, *to)) {
                    hints.extend(self.fallback_names(from, name).into_iter().map(|name| (from, name)));
                }
                let kept = self.targets_belonging_with(from, name, &targets);
                for to in targets.into_iter().filter(|to| !subject_objects.contains(&self.objects[*to])) {
                    // The entry is created even if it stays empty, because that keeps a hint from adding the object later.
                    let found = resolved.entry(self.objects[to]).or_default();
                    if kept.contains(&to) && !found.iter().any(|other| self.is_copy(*other, to)) {
                        found.push(to);
                        match name {
                            // The workload that reads a ConfigMap connects to the addresses in it, so follow the ConfigMap's references
                            // too.
                            Name::ConfigMap(_) => pending.push(to),
                            Name::Pods(_) | Name::Service(_) | Name::AnyService(_) => {
                                hints.extend(self.related_names(to));
                            }
                            _ => {}
                        }
                    }
                }
            }
        }
        while let Some((from, name)) = hints.pop_front() {
            for object in self
                .objects_in_adjacent_files(from, &name)
                .into_iter()
                .filter(|object| !subject_objects.contains(object))
            {
                resolved.entry(object).or_insert_with(|| {
                    let to = self.nearest(from, object).min_by_key(|to| self.definitions[*to].digest);
                    let workload = to.filter(|to| self.definitions[*to].role == Role::Workload);
                    hints.extend(workload.into_iter().flat_map(|workload| self.related_names(workload)));
                    Vec::from_iter(to)
                });
            }
        }
        resolved
    }

    /// Returns hints that add the objects related to `target`: the pods and policies of a Service, or the Services, ConfigMaps and policies
    /// of a workload.
    fn related_names(&self, target: usize) -> impl Iterator<Item = (usize, Name)> {
        let names = self.links[target].references.iter().chain(&self.links[target].hints);
        names
            .filter(|name| {
                matches!(name, Name::Pods(_) | Name::Selectors(_) | Name::ConfigMap(_) | Name::Policies(_))
            })
            .map(move |name| (target, name.clone()))
    }
}
