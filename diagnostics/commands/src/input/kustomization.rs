//! Recognizes kustomizations, whose files can differ from the objects that are applied to a cluster. Rendering a kustomization is left to
//! kubectl.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::Value;
use walkdir::WalkDir;

use super::{library, limits};

const FILE_NAMES: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];

/// A directory with a kustomization file.
#[derive(Debug, Clone)]
pub struct Kustomization {
    file: PathBuf,
    /// Null if the file cannot be parsed.
    content: Value,
}

pub(super) fn is_kustomization_file(path: &Path) -> bool {
    FILE_NAMES.iter().any(|name| path.ends_with(name))
}

impl Kustomization {
    /// Reads the kustomization at `path`, which is either a kustomization file or the directory that contains it.
    #[must_use]
    pub fn at(path: &Path) -> Option<Self> {
        let mut files = FILE_NAMES.iter().map(|name| path.join(name)).chain([path.to_owned()]);
        let file = files.find(|file| is_kustomization_file(file) && file.is_file())?;
        let is_small_enough =
            file.metadata().is_ok_and(|metadata| metadata.len() <= limits::OBJECT_BYTES as u64);
        let text = is_small_enough.then(|| std::fs::read_to_string(&file).ok()).flatten();
        let content = text.and_then(|text| library::parse(&text).ok()).unwrap_or_default();
        // Flux has an unrelated custom resource called `Kustomization`, which is often stored in a `kustomization.yaml` too.
        let is_flux = content["apiVersion"].as_str().is_some_and(|version| version.contains("fluxcd.io"));
        (!is_flux).then_some(Self { file, content })
    }

    /// The kustomization file.
    #[must_use]
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// The directory to render.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
    }

    /// Whether the kustomization only lists files and directories below its own directory. If so, reading those files gives the same
    /// Services as rendering the kustomization.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        let leaves_services_unchanged = |field: &String| {
            ["apiVersion", "kind", "metadata", "resources", "images"].contains(&field.as_str())
        };
        self.content.as_object().is_some_and(|fields| fields.keys().all(leaves_services_unchanged))
            && self.inputs().all(|input| !input.contains("..") && self.directory().join(input).exists())
    }

    /// Whether this is a component, which can be rendered only as part of another kustomization.
    #[must_use]
    pub(crate) fn is_component(&self) -> bool {
        self.content["kind"] == "Component"
    }

    /// The canonical paths of the local resources and components that this kustomization builds on.
    pub(crate) fn bases(&self) -> impl Iterator<Item = PathBuf> {
        self.inputs().filter_map(|input| self.directory().join(input).canonicalize().ok())
    }

    /// The canonical paths of the kustomization file, and of every file that it names: resources, patches, values and so on.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        let mut paths = vec![self.file.clone()];
        let mut values = vec![&self.content];
        while let Some(value) = values.pop() {
            match value {
                Value::Object(fields) => values.extend(fields.values()),
                Value::Array(items) => values.extend(items),
                // A generator names a file as `path` or `key=path`.
                Value::String(text) => {
                    let path = text.split_once('=').map_or(text.as_str(), |(_, path)| path);
                    paths.push(self.directory().join(path));
                }
                _ => {}
            }
        }
        paths.iter().filter(|path| path.is_file()).filter_map(|path| path.canonicalize().ok()).collect()
    }

    fn inputs(&self) -> impl Iterator<Item = &str> {
        let lists = ["resources", "bases", "components"]
            .into_iter()
            .filter_map(|field| self.content[field].as_array());
        lists.flatten().filter_map(Value::as_str)
    }
}

/// The kustomizations and components at and below `root`, in name order.
pub fn kustomizations(root: &Path, is_excluded: &dyn Fn(&Path) -> bool) -> io::Result<Vec<Kustomization>> {
    let at_root = Kustomization::at(root);
    let root = at_root.as_ref().map_or(root, Kustomization::directory);
    let mut all = Vec::new();
    let entries = WalkDir::new(root).sort_by_file_name().into_iter();
    for entry in entries.filter_entry(|entry| entry.file_name() != ".git" && !is_excluded(entry.path())) {
        let entry = entry?;
        if entry.file_type().is_dir() {
            all.extend(Kustomization::at(entry.path()));
        }
    }
    Ok(all)
}

/// Returns the top-level kustomizations, by leaving out components and every kustomization that is a base of another.
#[must_use]
pub(crate) fn top_level(all: &[Kustomization]) -> Vec<Kustomization> {
    let bases: HashSet<PathBuf> = all.iter().flat_map(Kustomization::bases).collect();
    let is_base = |candidate: &Kustomization| {
        candidate.directory().canonicalize().is_ok_and(|path| bases.contains(&path))
    };
    all.iter().filter(|candidate| !candidate.is_component() && !is_base(candidate)).cloned().collect()
}
