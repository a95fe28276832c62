//! The location of a file in a repository, and its environment, such as `dev` or `prod`. The environment is inferred from the file's path.

use std::path::{Component, Path};

/// Folders whose subfolders are environments.
const ENVIRONMENT_PARENTS: [&str; 4] = ["clusters", "environments", "envs", "overlays"];

#[derive(Debug, Default)]
pub(super) struct File {
    pub(crate) name: String,
    pub(crate) path: Vec<String>,
    pub(crate) is_rendered: bool,
    pub(crate) environment: Option<String>,
    /// The namespace to use if an object in this file specifies none. The boolean is true if this namespace is a guess.
    pub(crate) namespace: Option<(String, bool)>,
}

impl File {
    pub(super) fn folder(&self) -> &[String] {
        self.path.split_last().map_or(&[], |(_, folder)| folder)
    }

    /// Whether the two files may be applied to the same cluster.
    pub(super) fn may_share_cluster_with(&self, other: &Self) -> bool {
        self.environment.is_none() || other.environment.is_none() || self.environment == other.environment
    }

    /// A sort key for how near `other` is to this file. A greater key means nearer. From nearest to farthest, the order is:
    /// the file itself, files in the same folder, files in its subfolders, and files under each enclosing folder.
    pub(super) fn closeness(&self, other: &Self) -> (usize, bool, bool) {
        let shared = self
            .path
            .iter()
            .zip(&other.path)
            .take_while(|(component, counterpart)| component == counterpart)
            .count();
        let same_environment = self.environment.is_some() && self.environment == other.environment;
        (shared, self.folder() == other.folder(), same_environment)
    }
}

pub(super) fn components(path: &str) -> Vec<String> {
    let parts = Path::new(path).components().filter(|part| *part != Component::CurDir);
    parts.map(|part| part.as_os_str().to_string_lossy().into_owned()).collect()
}

/// Sets each file's environment to the first one named in its path. The leading folders that all files have in common are ignored.
pub(super) fn assign_environments(files: &mut [File]) {
    let root = files.iter().map(|file| file.closeness(&files[0]).0).min().unwrap_or_default();
    for file in files {
        file.environment = (root..file.path.len()).find_map(|depth| environment(&file.path, depth));
    }
}

fn environment(path: &[String], depth: usize) -> Option<String> {
    let name = path[depth].as_str();
    let is_environment_folder = (1..path.len() - 1).contains(&depth)
        && ENVIRONMENT_PARENTS.contains(&path[depth - 1].as_str())
        && !matches!(name, "base" | "common" | "shared");
    environment_in(name).or(is_environment_folder.then_some(name)).map(ToOwned::to_owned)
}

/// The first well-known environment among the words of a name.
pub(super) fn environment_in(name: &str) -> Option<&'static str> {
    name.to_lowercase().split(['-', '_', '.', '=']).find_map(|word| match word {
        "dev" | "development" => Some("dev"),
        "stage" | "staging" | "stg" => Some("staging"),
        "prd" | "prod" | "production" => Some("prod"),
        "qa" => Some("qa"),
        "uat" => Some("uat"),
        _ => None,
    })
}
