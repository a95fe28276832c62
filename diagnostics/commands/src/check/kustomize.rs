//! Finds the kustomizations of `-k`, and renders them with `kubectl kustomize`.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::input::{self, Kustomization};
use serde_json::Value;
use service_client::{settings_file, terminal::printable};

use crate::check::args::CheckArgs;

/// The maximum number of characters of kubectl's error that are shown.
const CAUSE_LENGTH: usize = 300;

/// Why the kustomizations cannot be checked.
#[derive(Debug, thiserror::Error)]
pub enum KustomizeError {
    #[error("{0}: {1}")]
    Search(String, io::Error),
    #[error("{0}: no kustomization found; pass plain manifests with -f")]
    NotFound(String),
    #[error("cannot run kubectl, which -k needs: {0}; install it, or pass rendered manifests with -f")]
    Kubectl(io::Error),
}

#[derive(Default)]
pub(super) struct Kustomizations {
    pub(crate) all: Vec<Kustomization>,
    /// The kustomizations that are not a base of another kustomization.
    pub(crate) top_level: Vec<Kustomization>,
}

impl Kustomizations {
    /// The components that cannot be rendered, because no kustomization includes them.
    pub(super) fn unused_components(&self) -> impl Iterator<Item = &Kustomization> {
        let used: HashSet<PathBuf> = self.all.iter().flat_map(Kustomization::bases).collect();
        let components = self.all.iter().filter(|kustomization| kustomization.is_component());
        components.filter(move |component| {
            component.directory().canonicalize().is_ok_and(|path| !used.contains(&path))
        })
    }
}

pub(super) fn printable_path(path: &Path) -> String {
    printable(&path.to_string_lossy()).into_owned()
}

pub(super) fn find(
    args: &CheckArgs,
    is_excluded: &dyn Fn(&Path) -> bool,
) -> Result<Kustomizations, KustomizeError> {
    let mut found = Kustomizations::default();
    for root in &args.kustomize {
        let all = input::kustomizations(root, is_excluded)
            .map_err(|error| KustomizeError::Search(printable_path(root), error))?;
        let top_level = input::top_level(&all);
        // If -f is given too, kustomizations are optional, so the same command works for every repository.
        if top_level.is_empty() && args.filename.is_empty() {
            return Err(KustomizeError::NotFound(printable_path(root)));
        }
        found.top_level.extend(top_level);
        found.all.extend(all);
    }
    let mut seen = HashSet::new();
    found.top_level.retain(|kustomization| seen.insert(kustomization.file().canonicalize().ok()));
    Ok(found)
}

/// Renders a kustomization. The outer error means that kubectl could not be run. The inner error says why kubectl failed.
pub(super) async fn render(
    kustomization: &Kustomization,
    enable_helm: bool,
) -> Result<Result<Vec<u8>, String>, KustomizeError> {
    // kubectl cannot mistake an absolute path for a flag or a URL.
    let directory = std::path::absolute(kustomization.directory())
        .map_err(|error| KustomizeError::Search(printable_path(kustomization.directory()), error))?;
    let mut kubectl = tokio::process::Command::new("kubectl");
    kubectl.arg("kustomize").args(enable_helm.then_some("--enable-helm")).arg(directory);
    let output =
        kubectl.stdin(Stdio::null()).kill_on_drop(true).output().await.map_err(KustomizeError::Kubectl)?;
    if output.status.success() {
        return Ok(Ok(output.stdout));
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    if !enable_helm && errors.contains("must specify --enable-helm") {
        return Ok(Err("it uses helmCharts; pass --enable-helm to render them".to_owned()));
    }
    // Older versions of kustomize run `helm version -c`. Helm 4 rejects that flag, and kustomize wrongly suggests that Helm is missing.
    if errors.contains("unknown shorthand flag: 'c'") {
        return Ok(Err("this kubectl cannot run Helm 4; put Helm 3 first on PATH".to_owned()));
    }
    let cause = failure_cause(&errors).unwrap_or_else(|| output.status.to_string());
    Ok(Err(format!("kubectl kustomize failed: {cause}")))
}

/// The canonical directories of the local charts that a kustomization and its bases render.
///
/// Call this only after rendering succeeded. Otherwise the bases may form a cycle, and the recursion would not end.
pub(super) fn rendered_charts(kustomization: &Kustomization) -> HashSet<PathBuf> {
    let text = std::fs::read_to_string(kustomization.file()).unwrap_or_default();
    let content: Value = settings_file::parse(&text).unwrap_or_default();
    let home =
        kustomization.directory().join(content["helmGlobals"]["chartHome"].as_str().unwrap_or("charts"));
    let charts = content["helmCharts"].as_array().into_iter().flatten().filter_map(|chart| {
        let name = chart["name"].as_str()?;
        // Kustomize keeps each version that it downloads in a folder of its own.
        let folder = match chart["version"].as_str().filter(|_| chart["repo"].is_string()) {
            Some(version) => home.join(format!("{name}-{version}")),
            None => home.clone(),
        };
        folder.join(name).canonicalize().ok()
    });
    let bases = kustomization.bases().filter_map(|base| Kustomization::at(&base));
    charts.chain(bases.flat_map(|base| rendered_charts(&base))).collect()
}

/// Returns the end of kubectl's error message, which states the cause. The earlier text is dropped, because it may quote a chart's values.
fn failure_cause(errors: &str) -> Option<String> {
    // kubectl first prints deprecation warnings, on lines that start with `#`.
    let text = errors.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join(" ");
    // Some builds of kubectl print the error as a log line.
    let text = text.split_once(r#""command failed" err="#).map_or(&*text, |(_, cause)| cause);
    let text = text.rsplit_once("`: ").map_or(text, |(_, cause)| cause).trim_start_matches("error: ");
    let start = text.char_indices().rev().nth(CAUSE_LENGTH).map(|(start, _)| start);
    let cause = start.map_or_else(|| text.to_owned(), |start| format!("...{}", &text[start..]));
    (!cause.is_empty()).then(|| printable(&cause).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cause_of_a_failure_is_shown() {
        let quoting =
            "# Warning: old\nerror: trouble with config: `\nvaluesInline: {password: x}\n`: no such chart\n";
        assert_eq!(failure_cause(quoting).unwrap(), "no such chart");
        let long = failure_cause(&format!("{}: not found", "é".repeat(2000))).unwrap();
        assert!(long.ends_with("é: not found") && long.chars().count() < 310, "{long}");
        assert_eq!(failure_cause("# Warning: old\n"), None);
    }
}
