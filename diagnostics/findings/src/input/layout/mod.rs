//! Decides which objects of a repository are checked together, and in which namespace.
//!
//! A repository may define an object several times, but the checks read a snapshot that has each object only once. So the repository is
//! split into several snapshots. Each snapshot gets some objects to check, and the definitions that their references resolve to.
//!
//! If a check follows a new kind of reference, add that reference to `definition.rs`. A cluster dump is not indexed, because it comes
//! from a single cluster and is too large to keep in memory twice.

mod definition;
mod file;
mod index;
pub(super) mod namespaces;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher as _;
use std::sync::Arc;

use foldhash::quality::FixedState;
use foldhash::{HashMap, HashSet};
use serde_json::Value;

use self::definition::{Definition, Role};
use self::file::File;
use self::index::Index;
use super::{Input, Object, identify, references};
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::fix::Fix;
use crate::explain::profile::{items, text};
use crate::explain::related::{ObjectId, View};
use crate::words::listed;

/// If more than this many objects have a UID, the input is treated as a dump of one cluster. A dump needs no index.
const MAX_STORED: usize = 1000;

/// The files of an input, and the objects that they define.
#[derive(Debug, Default)]
pub struct Layout {
    files: Vec<File>,
    positions: HashMap<String, usize>,
    definitions: Vec<Definition>,
    stored_count: usize,
}

/// The contents of one snapshot: objects to check, and the definitions that they refer to.
#[derive(Debug, Default)]
pub struct Set {
    objects: Vec<usize>,
    /// The fingerprints of the objects, or `None` if the set is the whole input.
    members: Option<HashSet<u64>>,
    view: View,
    findings: Vec<(ObjectId, Finding)>,
    /// For each file, the namespace to use for objects that have no namespace, and whether that namespace is a guess.
    pub(super) namespaces: HashMap<String, (String, bool)>,
    /// The input folders that are applied by Argo CD or Flux.
    pub(super) local_folders: Arc<namespaces::Folders>,
}

impl Set {
    /// The objects to add, as positions in the sequence of objects that was given to [`Layout::add`].
    #[must_use]
    pub fn objects(&self) -> &[usize] {
        &self.objects
    }

    /// Whether the set is the whole input with no adjustments. If so, an [`Input`] reads the same objects even if [`Input::arrange`] is not
    /// called.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.members.is_none() && self.namespaces.is_empty() && self.local_folders.is_empty()
    }

    pub(super) fn contains(&self, Object { file, json, .. }: Object<'_>) -> bool {
        file.is_empty() || self.members.as_ref().is_none_or(|all| all.contains(&fingerprint(file, json)))
    }
}

fn fingerprint(file: &str, json: &[u8]) -> u64 {
    FixedState::default().hash_one((file, json))
}

impl Input {
    /// Prepares the input to read the objects of `set`, and to skip the other objects of the files.
    pub fn arrange(&mut self, mut set: Set) {
        self.snapshot.related.view = std::mem::take(&mut set.view);
        for (id, finding) in set.findings.drain(..) {
            self.snapshot.related.report(id, finding);
        }
        self.set = set;
    }
}

/// The definitions for one [`Set`].
#[derive(Default)]
struct Selection {
    /// The definitions to check.
    subjects: Vec<usize>,
    /// The definitions that the subjects refer to.
    targets: Vec<usize>,
    view: View,
}

impl Layout {
    /// Adds an object from a file. `is_rendered` is true if the file is a kustomization.
    pub fn add(&mut self, object: Object<'_>, is_rendered: bool) {
        let file = *self.positions.entry(object.file.to_owned()).or_insert_with_key(|name| {
            let path = file::components(name);
            self.files.push(File { name: name.clone(), path, is_rendered, ..File::default() });
            self.files.len() - 1
        });
        let value: Value = serde_json::from_slice(object.json).unwrap_or_default();
        let id = identify(object.kind, &value, "");
        let is_stored = !text(&value["metadata"]["uid"]).is_empty();
        self.stored_count += usize::from(is_stored);
        self.definitions.push(Definition {
            omits_namespace: id.key.0.is_empty() && !references::is_cluster_scoped(object.kind),
            id,
            role: Role::of(object.group, object.kind, &value),
            file,
            line: object.line,
            is_stored,
            json: object.json.to_vec(),
            digest: FixedState::default().hash_one(&value),
        });
    }

    /// Whether the input is a dump of a cluster. If so, the caller need not add the remaining objects.
    #[must_use]
    pub fn is_dump(&self) -> bool {
        self.stored_count > MAX_STORED
    }

    /// Resolves the references, and returns the sets of objects to check together.
    ///
    /// Objects without a namespace are put in `namespace`. If the user did not choose `namespace` (`is_chosen` is false), a namespace that
    /// the files suggest takes precedence.
    #[must_use]
    pub fn sets(mut self, namespace: &str, is_chosen: bool) -> Vec<Set> {
        file::assign_environments(&mut self.files);
        let folders =
            Arc::new(namespaces::assign(&mut self.files, &mut self.definitions, namespace, is_chosen));
        let (objects, findings) = (self.objects(), self.findings());
        let is_single_set = self.is_one_cluster(&objects);
        let selections = if is_single_set {
            vec![Selection { subjects: (0..objects.len()).collect(), ..Selection::default() }]
        } else {
            self.select(&objects)
        };
        let set = |Selection { subjects, targets, mut view }| {
            let file = |position: &usize| &self.files[self.definitions[*position].file];
            let mut all = [&subjects[..], &targets].concat();
            // If two Services conflict, the later Service is rejected. Sorting by each object's first definition gives the same order in
            // every set, so the same Service is rejected in all of them.
            all.sort_by_key(|position| (objects[*position], *position));
            all.dedup();
            view.context = targets.iter().map(|position| file(position).name.clone()).collect();
            for position in &subjects {
                view.context.remove(&file(position).name);
            }
            let files: BTreeSet<usize> =
                all.iter().map(|position| self.definitions[*position].file).collect();
            let files = files.iter().map(|position| &self.files[*position]);
            let members = all
                .iter()
                .map(|position| fingerprint(&file(position).name, &self.definitions[*position].json));
            Set {
                members: (!is_single_set).then(|| members.collect()),
                objects: all,
                view,
                findings: subjects
                    .iter()
                    .filter_map(|position| findings.get(position))
                    .flatten()
                    .cloned()
                    .collect(),
                namespaces: files
                    .filter_map(|file| Some((file.name.clone(), file.namespace.clone()?)))
                    .collect(),
                local_folders: Arc::clone(&folders),
            }
        };
        selections.into_iter().filter(|selection| !selection.subjects.is_empty()).map(set).collect()
    }

    /// Maps each definition to its object. An object is identified by the position of the first of its alternative definitions.
    fn objects(&self) -> Vec<usize> {
        let (mut first, mut first_by_node_port) = (HashMap::default(), HashMap::default());
        let object = |position: usize| {
            let definition = &self.definitions[position];
            if matches!(definition.role, Role::Global | Role::Unrelated) {
                return position;
            }
            // A manifest is applied on top of a stored object, so the two are not alternatives.
            *first
                .entry((definition.identity(&self.files[definition.file]), definition.is_stored))
                .or_insert_with(|| {
                    // Services of different types that expose the same pods on the same node port count as alternative definitions of one
                    // Service.
                    let value =
                        if definition.role == Role::Service { definition.value() } else { Value::Null };
                    let spec = &value["spec"];
                    let mut ports = items(&spec["ports"]).iter().filter_map(|port| port["nodePort"].as_u64());
                    let variant = ports.find_map(|port| {
                        let key =
                            (&definition.id.key.0, definition.is_stored, spec["selector"].clone(), port);
                        let (other, other_type) =
                            first_by_node_port.entry(key).or_insert((position, spec["type"].clone()));
                        (*other_type != spec["type"]).then_some(*other)
                    });
                    variant.unwrap_or(position)
                })
        };
        (0..self.definitions.len()).map(object).collect()
    }

    /// Whether a reference resolves to the same definitions no matter which file it is in. If so, the index is not needed.
    fn is_one_cluster(&self, objects: &[usize]) -> bool {
        let environments: HashSet<_> =
            self.files.iter().filter_map(|file| file.environment.as_ref()).collect();
        let mut pairs = self.definitions.iter().zip(objects);
        environments.len() <= 1
            && pairs.all(|(definition, first)| {
                definition.is_stored || definition.file == self.definitions[*first].file
            })
    }

    fn select(&self, objects: &[usize]) -> Vec<Selection> {
        let index = Index::new(&self.files, &self.definitions, objects);
        // Files in the same folder have the same distance to any other file, so they are checked together. The exception is a file that
        // defines the same object as another file of its folder.
        let has_duplicate_in_folder = |position: &usize| {
            let mut others = index.visible(*position, objects[*position]).map(|other| index.file(other));
            others.any(|other| {
                other.folder() == index.file(*position).folder() && other.name != index.file(*position).name
            })
        };
        let files_with_duplicates: HashSet<_> = (0..objects.len())
            .filter(has_duplicate_in_folder)
            .map(|position| &index.file(position).name)
            .collect();
        let mut file_groups: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        let mut global_objects = BTreeMap::new();
        for (position, definition) in self.definitions.iter().enumerate() {
            let file = &self.files[definition.file];
            file_groups
                .entry((file.folder(), &file.environment, files_with_duplicates.get(&file.name)))
                .or_default()
                .push(position);
            if definition.role == Role::Global {
                global_objects.insert((&definition.id, definition.digest, &file.environment), position);
            }
        }
        let mut selections = Vec::new();
        // The file groups of an environment can share one snapshot if each of the objects involved has a single definition.
        let mut shared: BTreeMap<_, Selection> = BTreeMap::new();
        for ((_, environment, _), subjects) in file_groups {
            let resolved = index.resolve(&subjects);
            let mut involved = subjects.iter().map(|position| &objects[*position]).chain(resolved.keys());
            if involved.all(|object| index.visible(subjects[0], *object).count() == 1) {
                let selection = shared.entry(environment).or_default();
                selection.subjects.extend(subjects);
                selection.targets.extend(resolved.into_values().flatten());
            } else {
                let alternative_count = resolved.values().map(Vec::len).fold(1, usize::max);
                selections.extend(
                    (0..alternative_count)
                        .map(|alternative| self.select_alternative(&subjects, &resolved, alternative)),
                );
            }
        }
        selections.extend(shared.into_values());
        for Selection { subjects, targets, .. } in &mut selections {
            targets.extend(
                global_objects
                    .values()
                    .filter(|other| index.file(subjects[0]).may_share_cluster_with(index.file(**other))),
            );
        }
        selections
    }

    /// Selects one definition of each object. If several definitions are equally near, `alternative` chooses among them.
    fn select_alternative(
        &self,
        subjects: &[usize],
        resolved: &index::Resolved,
        alternative: usize,
    ) -> Selection {
        let mut selection = Selection { subjects: subjects.to_vec(), ..Selection::default() };
        selection.view.is_repeat = alternative > 0;
        for nearest in resolved.values().filter(|nearest| !nearest.is_empty()) {
            let target = nearest[alternative % nearest.len()];
            selection.targets.push(target);
            selection.view.ambiguous.extend((nearest.len() > 1).then(|| self.definitions[target].id.clone()));
        }
        selection
    }

    /// The findings about repeated Services and guessed namespaces, by definition.
    fn findings(&self) -> HashMap<usize, Vec<(ObjectId, Finding)>> {
        let mut services: HashMap<&ObjectId, Vec<usize>> = HashMap::default();
        for (position, definition) in self.definitions.iter().enumerate() {
            if definition.role == Role::Service
                && !definition.is_stored
                && !self.files[definition.file].is_rendered
            {
                services.entry(&definition.id).or_default().push(position);
            }
        }
        let duplicates = services.into_values().filter_map(|copies| self.duplicate_service_finding(copies));
        let mut findings: HashMap<_, Vec<_>> = HashMap::default();
        for (position, finding) in duplicates.chain(namespaces::notes(&self.files, &self.definitions)) {
            findings.entry(position).or_default().push((self.definitions[position].id.clone(), finding));
        }
        findings
    }

    /// Returns one finding for a Service that is defined in several files, with the position of the definition that gets the finding.
    fn duplicate_service_finding(&self, mut copies: Vec<usize>) -> Option<(usize, Finding)> {
        copies.dedup_by_key(|position| self.definitions[*position].file);
        let last = *copies.last().filter(|_| copies.len() > 1)?;
        let file = |position: usize| &self.files[self.definitions[position].file];
        let name = |position: usize| format!("{}:{}", file(position).name, self.definitions[position].line);
        let selector =
            |position: usize| self.definitions[position].value().pointer("/spec/selector").cloned();
        // Definitions in separate files are usually alternatives. But different selectors in the same folder suggest that a file was copied
        // for other pods and the Service was not renamed.
        let mut first_in_folder = HashMap::default();
        for &position in &copies {
            let first = *first_in_folder
                .entry((file(position).folder(), &file(position).environment))
                .or_insert(position);
            if selector(first) != selector(position) {
                let locations = format!("in {} and in {}", name(first), name(position));
                let message = format!("The Service is defined {locations}, with different selectors.");
                return Some((position, Code::DuplicateService.warning(message)));
            }
        }
        let all = listed(copies.into_iter().map(name));
        let message =
            format!("The Service is defined in several files, and each definition is checked: {all}.");
        Some((last, Code::DuplicateService.note(message).with_fix(Fix::KeepIfAlternatives)))
    }
}
