//! Merges files into as few groups as their conflicts allow, from the innermost folder outwards, so that a file joins
//! its neighbors before any other.

use std::path::Path;

use foldhash::{HashMap, HashSet};

use super::file::File;

/// The most groups that another one tries to join. This keeps the cost linear.
const TRIES: usize = 16;
/// Folders whose subfolders are environments.
const PARENTS: [&str; 4] = ["clusters", "environments", "envs", "overlays"];
/// Words in the name of a file or folder, with the environment that they stand for.
const WORDS: [(&str, &str); 10] = [
    ("dev", "dev"),
    ("development", "dev"),
    ("qa", "qa"),
    ("uat", "uat"),
    ("stage", "staging"),
    ("staging", "staging"),
    ("stg", "staging"),
    ("prd", "prod"),
    ("prod", "prod"),
    ("production", "prod"),
];

/// The first environment that a path names.
pub(super) fn environment(path: &[String]) -> Option<String> {
    path.iter().enumerate().find_map(|(depth, name)| {
        let mut words = name.split(['-', '_', '.']);
        let known = words.find_map(|word| WORDS.iter().find(|(own, _)| *own == word));
        let is_folder = depth + 1 < path.len();
        let is_listed = is_folder
            && depth > 0
            && PARENTS.contains(&path[depth - 1].as_str())
            && !matches!(name.as_str(), "base" | "common" | "shared");
        known.map(|(_, environment)| (*environment).to_owned()).or_else(|| is_listed.then(|| name.clone()))
    })
}

/// Two files conflict if they have the same key with different values.
type Claims<'a> = HashMap<String, &'a str>;

/// What decides whether files can be together, by file.
pub(super) struct Keys<'a> {
    claims: Vec<Claims<'a>>,
    environments: Vec<Option<String>>,
    contested: HashSet<String>,
}

impl<'a> Keys<'a> {
    pub(super) fn of(files: &'a [File]) -> Self {
        // The folders above the repository say nothing about it.
        let shared = |file: &File| file.path.iter().zip(&files[0].path).take_while(|(a, b)| a == b).count();
        let root = files.iter().map(shared).min().unwrap_or_default();
        let of_file = |file: &File| {
            let has_parent = root > 0 && PARENTS.contains(&file.path[root - 1].as_str());
            environment(&file.path[root - usize::from(has_parent)..])
        };
        let environments: Vec<_> = files.iter().map(of_file).collect();
        let is_collection = is_collection(files, &environments);
        let claims: Vec<_> = files
            .iter()
            .zip(&environments)
            .map(|(file, environment)| claims(file, is_collection && environment.is_none()))
            .collect();
        let mut first = HashMap::default();
        let all = claims.iter().flatten();
        let contested = all.filter(|(key, value)| *first.entry(*key).or_insert(**value) != **value);
        let contested = contested.map(|(key, _)| key.clone()).collect();
        Self { claims, environments, contested }
    }

    /// Whether a file fits every group.
    pub(super) fn is_common(&self, file: usize) -> bool {
        self.environments[file].is_none() && self.claims[file].keys().all(|key| !self.contested.contains(key))
    }
}

fn folder(file: &File) -> &str {
    Path::new(&file.name).parent().and_then(Path::to_str).unwrap_or_default()
}

/// Whether folders that are not environments define the same Service, as a collection of examples does.
fn is_collection(files: &[File], environments: &[Option<String>]) -> bool {
    let mut folders = HashMap::default();
    let mut others = files.iter().zip(environments).filter(|(_, environment)| environment.is_none());
    others.any(|(file, _)| {
        let mut services = file.definitions.iter().filter(|own| own.id.kind == "Service");
        services.any(|service| *folders.entry(&service.id).or_insert(folder(file)) != folder(file))
    })
}

/// In a collection, folders that reuse a node port or pod labels are separate examples, not a mistake.
fn claims(file: &File, in_collection: bool) -> Claims<'_> {
    let mut claims = Claims::default();
    for definition in &file.definitions {
        let kind = &definition.id.kind;
        let (namespace, name) = &definition.id.key;
        let value = if definition.is_central { &file.name } else { &definition.content };
        claims.insert(format!("{kind} {namespace}/{name}"), value);
        // Services of different types that expose the same pods on the same node port are variants of one.
        for port in &definition.node_ports {
            claims.insert(format!("{namespace} {} {port}", definition.labels), &definition.service_type);
        }
        if in_collection {
            claims.extend(definition.node_ports.iter().map(|port| (port.to_string(), folder(file))));
            if definition.is_central && kind != "Service" && definition.labels != "null" {
                claims.insert(format!("{namespace} {}", definition.labels), folder(file));
            }
        }
    }
    claims
}

pub(super) struct Group<'a> {
    /// Positions among the files.
    pub files: Vec<usize>,
    /// Only the contested ones.
    claims: HashMap<&'a str, &'a str>,
    pub environment: Option<&'a str>,
}

impl Group<'_> {
    fn accepts(&self, other: &Self) -> bool {
        self.environment.zip(other.environment).is_none_or(|(own, others)| own == others)
            && other.claims.iter().all(|(key, value)| self.claims.get(key).is_none_or(|own| own == value))
    }
}

pub(super) fn groups<'a>(files: &[File], keys: &'a Keys<'a>) -> Vec<Group<'a>> {
    let mut sorted: Vec<usize> = (0..files.len()).collect();
    sorted.sort_by_key(|file| &files[*file].path);
    merge(files, keys, &sorted, 0)
}

/// The groups of the files at `positions`, whose paths have the same first `depth` components.
fn merge<'a>(files: &[File], keys: &'a Keys<'a>, positions: &[usize], depth: usize) -> Vec<Group<'a>> {
    if let [file] = *positions {
        let contested = keys.claims[file].iter().filter(|(key, _)| keys.contested.contains(*key));
        let claims = contested.map(|(key, value)| (key.as_str(), *value)).collect();
        return vec![Group { files: vec![file], claims, environment: keys.environments[file].as_deref() }];
    }
    let name = |file: &usize| files[*file].path.get(depth);
    let children = positions.chunk_by(|a, b| name(a).is_some() && name(a) == name(b));
    let mut merged: Vec<Group<'a>> = Vec::new();
    for group in children.flat_map(|child| merge(files, keys, child, depth + 1)) {
        let accepting = merged.iter_mut().take(TRIES).filter(|own| own.accepts(&group));
        let is_elsewhere = |own: &Group<'_>| group.environment.is_some() && own.environment.is_none();
        match accepting.min_by_key(|own| is_elsewhere(own)) {
            Some(own) => {
                own.files.extend(group.files);
                own.claims.extend(group.claims);
                own.environment = own.environment.or(group.environment);
            }
            None => merged.push(group),
        }
    }
    merged
}
