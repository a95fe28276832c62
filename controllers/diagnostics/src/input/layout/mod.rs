//! Decides which files of a repository are checked together, and in which namespace.
//!
//! Files are checked together unless they define the same objects or are named after different environments. A rendered
//! kustomization counts as one file.

mod file;
mod grouping;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use serde_json::Value;

use self::file::{Definition, Destination, File, components, sources};
use self::grouping::{Group, Keys, environment};
use super::{Input, Object};
use crate::explain::code::Code;
use crate::explain::fix::Fix;
use crate::explain::related::ObjectId;
use crate::explain::report::Finding;
use crate::words::listed;

/// An input with more stored objects than this is a dump of one cluster, which is never divided.
const MAX_STORED: usize = 1000;
/// The most sets that get the files which all environments share. This keeps the cost linear.
const SETS_WITH_CONTEXT: usize = 8;

/// Paths from the repository's root, as their components.
pub(super) type Folders = HashSet<Vec<String>>;

/// Whether an Argo CD Application applies nothing but plain files or kustomizations in these folders.
pub(super) fn applies_only(spec: &Value, folders: &Folders) -> bool {
    let is_local = |source: &Value| {
        ["chart", "helm", "plugin"].iter().all(|field| source[field].is_null())
            && source["path"]
                .as_str()
                .is_some_and(|path| folders.contains(&components(path.trim_matches('/'))))
    };
    sources(spec).next().is_some() && sources(spec).all(is_local)
}

/// The files of an input, and an outline of their objects.
#[derive(Debug, Default)]
pub struct Layout {
    files: Vec<File>,
    positions: HashMap<String, usize>,
    stored: usize,
}

/// Files that are checked together.
#[derive(Debug, Default)]
pub struct Set {
    /// In the order of the input.
    files: Vec<String>,
    /// The files that belong to another set, and are here because other objects may refer to theirs.
    context: HashSet<String>,
    /// By file, the namespace of objects that have none, and whether it is a guess.
    namespaces: HashMap<String, (String, bool)>,
    /// See `Related::unambiguous_within`.
    unambiguous_within: HashMap<ObjectId, PathBuf>,
    findings: Vec<(ObjectId, Finding)>,
    /// The folders that Argo CD or Flux applies, and that the input has.
    local_folders: Arc<Folders>,
    has_alternatives: bool,
    /// Whether files in other sets may be for the same cluster.
    is_partial: bool,
}

impl Set {
    /// The files whose objects to add, in order.
    #[must_use]
    pub fn files(&self) -> &[String] {
        &self.files
    }

    /// Whether it is the whole input, as an [`Input`] reads it without [`Input::arrange`].
    #[must_use]
    pub fn is_plain(&self) -> bool {
        !self.has_alternatives && self.namespaces.is_empty() && self.local_folders.is_empty()
    }
}

impl Input {
    /// Prepares for the objects of a set.
    pub fn arrange(&mut self, set: Set) {
        self.namespaces = set.namespaces;
        self.local_folders = set.local_folders;
        let related = &mut self.snapshot.related;
        related.context = set.context;
        related.unambiguous_within = set.unambiguous_within;
        related.is_partial = set.is_partial;
        for (id, finding) in set.findings {
            related.report(id, finding);
        }
    }
}

impl Layout {
    /// Adds an object of a file. `is_rendered` says that the file is a kustomization.
    pub fn add(&mut self, object: Object<'_>, is_rendered: bool) {
        let position = self.positions.get(object.file).copied().unwrap_or_else(|| {
            self.positions.insert(object.file.to_owned(), self.files.len());
            self.files.push(File::new(object.file, is_rendered));
            self.files.len() - 1
        });
        self.stored += usize::from(self.files[position].add(object));
    }

    /// Whether the input is a dump, so that there is no need to add its other objects.
    #[must_use]
    pub fn is_dump(&self) -> bool {
        self.stored > MAX_STORED
    }

    /// Divides the files. Objects without a namespace are in `namespace`, unless it was not chosen by the user and the
    /// files suggest another.
    #[must_use]
    pub fn sets(mut self, namespace: &str, is_chosen: bool) -> Vec<Set> {
        let applied = self.applied_folders();
        let local_folders: Arc<Folders> =
            Arc::new(applied.values().map(|(folder, _)| folder.clone()).collect());
        let namespaces = if is_chosen { HashMap::default() } else { self.namespaces(&applied) };
        for file in &mut self.files {
            file.place(namespaces.get(&file.name).map_or(namespace, |(own, _)| own));
        }
        let keys = Keys::of(&self.files);
        let groups = grouping::groups(&self.files, &keys);
        let common: Vec<usize> = (0..self.files.len()).filter(|file| keys.is_common(*file)).collect();
        let mut definitions: BTreeMap<&ObjectId, Vec<Place<'_>>> = BTreeMap::new();
        for file in &self.files {
            for definition in &file.definitions {
                definitions.entry(&definition.id).or_default().push((file, definition));
            }
        }
        let facts = Facts::of(&definitions);
        let set = |(number, group): (usize, &Group)| {
            let own: BTreeSet<usize> = group.files.iter().copied().collect();
            let context = if number < SETS_WITH_CONTEXT { &common[..] } else { &[] };
            let has_alternatives = groups.len() > 1;
            let mut set = Set {
                has_alternatives,
                is_partial: has_alternatives && (group.environment.is_none() || number >= SETS_WITH_CONTEXT),
                local_folders: Arc::clone(&local_folders),
                ..Set::default()
            };
            for position in own.iter().chain(context).collect::<BTreeSet<_>>() {
                let file = &self.files[*position];
                set.files.push(file.name.clone());
                let namespace = namespaces.get(&file.name);
                set.namespaces.extend(namespace.map(|namespace| (file.name.clone(), namespace.clone())));
                if own.contains(position) {
                    facts.add_to(&mut set, file);
                    set.findings.extend(namespace.and_then(|namespace| omitted_namespace(file, namespace)));
                } else {
                    set.context.insert(file.name.clone());
                }
            }
            set
        };
        groups.iter().enumerate().map(set).collect()
    }

    /// By file, the innermost folder around it that Argo CD or Flux applies, and the namespace for that folder.
    fn applied_folders(&self) -> HashMap<&String, &Destination> {
        let mut destinations: HashMap<&[String], &Destination> = HashMap::default();
        for destination in self.files.iter().flat_map(|file| &file.destinations) {
            destinations.entry(&destination.0).or_insert(destination);
        }
        let applied = self.files.iter().filter(|_| !destinations.is_empty()).filter_map(|file| {
            // A path in an Application starts at the repository's root, which may be anywhere in the file's path.
            let mut parts = (1..file.path.len()).rev().flat_map(|end| (0..end).map(move |start| start..end));
            Some((&file.name, *parts.find_map(|part| destinations.get(&file.path[part]))?))
        });
        applied.collect()
    }

    /// The namespace that Argo CD or Flux applies a file to, or else the only one that its folder names.
    fn namespaces(&self, applied: &HashMap<&String, &Destination>) -> HashMap<String, (String, bool)> {
        let mut by_folder: HashMap<Option<&Path>, BTreeSet<&String>> = HashMap::default();
        for file in &self.files {
            by_folder.entry(Path::new(&file.name).parent()).or_default().extend(file.named_namespaces());
        }
        let of_file = |file: &File| {
            if let Some((_, namespace)) = applied.get(&file.name) {
                return Some((namespace.clone(), false));
            }
            let named = by_folder.get(&Path::new(&file.name).parent()).filter(|named| named.len() == 1)?;
            let only = named.first().filter(|only| !matches!(only.as_str(), "default" | "kube-system"))?;
            Some(((*only).clone(), true))
        };
        let omitting = self.files.iter().filter(|file| file.omits_namespace);
        omitting.filter_map(|file| Some((file.name.clone(), of_file(file)?))).collect()
    }
}

type Place<'a> = (&'a File, &'a Definition);

/// What follows from objects that have several definitions, by file and object.
#[derive(Default)]
struct Facts<'a> {
    duplicates: HashMap<(&'a str, &'a ObjectId), Finding>,
    unambiguous_within: HashMap<(&'a str, &'a ObjectId), PathBuf>,
}

impl<'a> Facts<'a> {
    fn of(definitions: &BTreeMap<&'a ObjectId, Vec<Place<'a>>>) -> Self {
        let mut facts = Self::default();
        for (id, places) in definitions.iter().filter(|(_, places)| places.len() > 1) {
            if id.kind == "Service" {
                facts.duplicates.extend(duplicate(places).map(|(file, finding)| ((file, *id), finding)));
            } else {
                facts.add_workload(id, places);
            }
        }
        facts
    }

    /// Finds, for each definition, the largest folder in which no other has different pod labels.
    fn add_workload(&mut self, id: &'a ObjectId, places: &[Place<'a>]) {
        let mut labels: HashMap<&Path, HashSet<&str>> = HashMap::default();
        for (file, definition) in places {
            for folder in Path::new(&file.name).ancestors() {
                labels.entry(folder).or_default().insert(&definition.labels);
            }
        }
        if places.iter().all(|(_, definition)| definition.labels == places[0].1.labels) {
            return;
        }
        for (file, _) in places {
            let path = Path::new(&file.name);
            let folders = path.ancestors().take_while(|folder| labels[folder].len() == 1);
            self.unambiguous_within.insert((&file.name, id), folders.last().unwrap_or(path).to_owned());
        }
    }

    fn add_to(&self, set: &mut Set, file: &'a File) {
        for Definition { id, .. } in &file.definitions {
            let key = (file.name.as_str(), id);
            set.findings.extend(self.duplicates.get(&key).map(|finding| (id.clone(), finding.clone())));
            set.unambiguous_within
                .extend(self.unambiguous_within.get(&key).map(|folder| (id.clone(), folder.clone())));
        }
    }
}

/// The one finding for a Service that several plain files define, and the file to report it for.
fn duplicate<'a>(places: &[Place<'a>]) -> Option<(&'a str, Finding)> {
    let mut places: Vec<Place<'a>> = places.iter().copied().filter(|(file, _)| !file.is_rendered).collect();
    places.dedup_by_key(|(file, _)| &file.name);
    let name = |(file, definition): &Place<'_>| format!("{}:{}", file.name, definition.line);
    // Separate files are usually alternatives, unless one was copied for other pods and kept the name.
    let mut first_in_folder: HashMap<Option<&Path>, Place<'a>> = HashMap::default();
    for place @ (file, definition) in &places {
        let first = first_in_folder.entry(Path::new(&file.name).parent()).or_insert(*place);
        let of_name = |file: &File| environment(&file.path[file.path.len().saturating_sub(1)..]);
        if first.1.labels != definition.labels && of_name(first.0) == of_name(file) {
            let message = format!(
                "The Service is defined in {} and in {}, with different selectors.",
                name(first),
                name(place)
            );
            return Some((&file.name, Code::DuplicateService.warning(message)));
        }
    }
    let (last, _) = places.last().filter(|_| places.len() > 1)?;
    let all = listed(places.iter().map(name));
    let message = format!("The Service is defined in several files, which are checked separately: {all}.");
    Some((&last.name, Code::DuplicateService.note(message).with_fix(Fix::Alternatives)))
}

/// A note for the first Service or workload of a file whose namespace is a guess.
fn omitted_namespace(file: &File, (namespace, is_guess): &(String, bool)) -> Option<(ObjectId, Finding)> {
    let definition =
        file.definitions.iter().find(|own| *is_guess && own.omits_namespace && own.is_central)?;
    let message = format!(
        "It has no namespace, but the manifests alongside it are in {namespace}. It was checked in that namespace."
    );
    Some((definition.id.clone(), Code::NamespaceOmitted.note(message)))
}
