//! Chooses a namespace for manifests that have no namespace.
//!
//! If Argo CD or Flux applies the manifests, its destination namespace is used. Otherwise, if the other manifests in the folder all name
//! the same namespace, that namespace is used.

use foldhash::{HashMap, HashSet};
use serde_json::Value;

use super::definition::{Definition, Role};
use super::file::{File, components};
use crate::explain::code::Code;
use crate::explain::finding::Finding;
use crate::explain::pools::has_placeholder;
use crate::explain::profile::items;

/// Folder paths relative to the repository's root. Each path is split into its components.
pub(crate) type Folders = HashSet<Vec<String>>;

/// The sources of an Argo CD Application.
fn sources(spec: &Value) -> impl Iterator<Item = &Value> {
    items(&spec["sources"]).iter().chain(spec.get("source"))
}

fn folder_of(source: &Value) -> Option<Vec<String>> {
    Some(components(source["path"].as_str()?.trim_matches('/')))
}

/// Whether an Argo CD Application applies nothing but plain files or kustomizations in these folders.
pub(crate) fn applies_only(spec: &Value, folders: &Folders) -> bool {
    let is_local = |source: &Value| {
        ["chart", "helm", "plugin"].iter().all(|field| source[field].is_null())
            && folder_of(source).is_some_and(|folder| folders.contains(&folder))
    };
    sources(spec).next().is_some() && sources(spec).all(is_local)
}

/// Whether a definition is a manifest of a Service or a workload.
fn is_service_or_workload_manifest(definition: &Definition) -> bool {
    !definition.is_stored && matches!(definition.role, Role::Service | Role::Workload)
}

/// Gives every definition a namespace, and returns the input folders that are applied by Argo CD or Flux.
pub(super) fn assign(
    files: &mut [File],
    definitions: &mut [Definition],
    default: &str,
    is_chosen: bool,
) -> Folders {
    let mut destinations = HashMap::default();
    let mut namespaces_by_folder: HashMap<Vec<String>, HashSet<&str>> = HashMap::default();
    for definition in definitions.iter().filter(|definition| !definition.is_stored) {
        if is_service_or_workload_manifest(definition) && !definition.omits_namespace {
            namespaces_by_folder
                .entry(files[definition.file].folder().to_vec())
                .or_default()
                .insert(&definition.id.key.0);
        } else if matches!(definition.id.kind.as_str(), "Application" | "Kustomization")
            && let Some(spec) = definition.value().get("spec")
            && let Some(namespace) =
                spec["destination"]["namespace"].as_str().or(spec["targetNamespace"].as_str())
            && !namespace.is_empty()
            && !has_placeholder(namespace)
        {
            for folder in sources(spec).chain([spec]).filter_map(folder_of) {
                destinations.entry(folder).or_insert_with(|| namespace.to_owned());
            }
        }
    }
    let files_without_namespace: HashSet<usize> = definitions
        .iter()
        .filter(|definition| definition.omits_namespace && !definition.is_stored)
        .map(|definition| definition.file)
        .collect();
    let mut applied = Folders::default();
    for (position, file) in files.iter_mut().enumerate() {
        // An Application's path is relative to the repository's root. That root is unknown, so every folder in the file's path is tried.
        let mut parts = (1..file.path.len()).rev().flat_map(|end| (0..end).map(move |start| start..end));
        let destination = parts.find_map(|part| destinations.get_key_value(&file.path[part]));
        applied.extend(destination.map(|(folder, _)| folder.clone()));
        let mut sole_namespace = namespaces_by_folder
            .get(file.folder())
            .filter(|in_folder| in_folder.len() == 1)
            .into_iter()
            .flatten();
        let guess = sole_namespace.find(|name| !matches!(**name, "default" | "kube-system"));
        if !is_chosen && files_without_namespace.contains(&position) {
            let certain = destination.map(|(_, namespace)| (namespace.clone(), false));
            file.namespace = certain.or_else(|| Some(((*guess?).to_owned(), true)));
        }
    }
    for definition in definitions.iter_mut().filter(|definition| definition.omits_namespace) {
        files[definition.file]
            .namespace
            .as_ref()
            .map_or(default, |(name, _)| name)
            .clone_into(&mut definition.id.key.0);
    }
    applied
}

/// A note for the first Service or workload of each file whose namespace is a guess.
pub(super) fn notes(files: &[File], definitions: &[Definition]) -> impl Iterator<Item = (usize, Finding)> {
    let mut noted = HashSet::default();
    definitions.iter().enumerate().filter_map(move |(position, definition)| {
        let (namespace, _) = files[definition.file].namespace.as_ref().filter(|(_, is_guess)| *is_guess)?;
        let note = Code::NamespaceOmitted.note(format!(
            "It has no namespace, but the other manifests in its folder are in {namespace}. It was checked in that namespace."
        ));
        (definition.omits_namespace && is_service_or_workload_manifest(definition) && noted.insert(definition.file)).then_some((position, note))
    })
}
