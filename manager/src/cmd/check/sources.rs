//! Reads the manifests of `check`: files, and kustomizations through `kubectl kustomize`.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use service_client::source::{self, Kustomization, Options, Sink, printable};

use crate::args::CheckArgs;
use crate::objects::dump::{DumpError, Summary};
use crate::progress::Progress;

/// Why no kustomization can be checked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KustomizeError {
    #[error("{0}: {1}")]
    Search(String, io::Error),
    #[error("{0}: no kustomization found; pass plain manifests with -f")]
    NotFound(String),
    #[error("cannot run kubectl, which -k needs: {0}; install it, or pass rendered manifests with -f")]
    Kubectl(io::Error),
}

/// Manifests that are checked together.
pub(super) enum Source {
    /// Those of `-f`, if any.
    Files,
    /// The output of `kubectl kustomize`.
    Rendered(Vec<u8>),
}

pub(super) fn name_of(path: &Path) -> String {
    printable(&path.to_string_lossy()).into_owned()
}

impl Source {
    /// Passes the objects to `sink`, and prints warnings about the input.
    pub(super) fn read(&self, args: &CheckArgs, sink: &mut Sink<'_>) -> Result<Summary, DumpError> {
        let progress = Progress::new("objects read");
        let sink: &mut Sink<'_> = &mut |item| {
            progress.add(1);
            sink(item)
        };
        let read = match self {
            Self::Files => {
                let rendered: Vec<PathBuf> =
                    args.kustomize.iter().filter_map(|root| root.canonicalize().ok()).collect();
                let is_left_out =
                    |path: &Path| is_excluded(&args.exclude, path) || is_rendered(&rendered, path);
                let mut options = Options::default();
                options.is_excluded = &is_left_out;
                options.keep_going = true;
                source::read_with(&args.filename, options, sink)
            }
            Self::Rendered(yaml) => source::read_bytes("the output of kubectl kustomize", yaml, sink),
        };
        drop(progress);
        let summary = match read {
            Err(DumpError::Empty { .. }) if args.allow_empty || !args.kustomize.is_empty() => {
                Summary::default()
            }
            read => read?,
        };
        for warning in summary.warnings() {
            eprintln!("note: {warning}");
        }
        tracing::info!(summary.objects, summary.skipped_files, summary.skipped_documents, "read the input");
        Ok(summary)
    }
}

/// Whether a pattern matches the last components of a path.
fn is_excluded(patterns: &[glob::Pattern], path: &Path) -> bool {
    let options = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::new() };
    let mut endings =
        path.ancestors().skip(1).filter_map(|start| path.strip_prefix(start).ok()).chain([path]);
    endings.any(|ending| patterns.iter().any(|pattern| pattern.matches_path_with(ending, options)))
}

/// Whether a directory is a kustomization that `-k` covers.
fn is_rendered(roots: &[PathBuf], path: &Path) -> bool {
    !roots.is_empty()
        && path.is_dir()
        && Kustomization::at(path).is_some()
        && path.canonicalize().is_ok_and(|path| roots.iter().any(|root| path.starts_with(root)))
}

pub(super) fn kustomizations(args: &CheckArgs) -> Result<Vec<Kustomization>, KustomizeError> {
    let mut all = Vec::new();
    for root in &args.kustomize {
        let found = source::kustomizations(root, &|path| is_excluded(&args.exclude, path))
            .map_err(|error| KustomizeError::Search(name_of(root), error))?;
        if found.is_empty() {
            return Err(KustomizeError::NotFound(name_of(root)));
        }
        all.extend(found);
    }
    Ok(all)
}

/// Renders a kustomization. The inner error is kubectl's complaint about it.
pub(super) async fn render(kustomization: &Kustomization) -> Result<Result<Source, String>, KustomizeError> {
    // An absolute path cannot be taken for a flag or a URL.
    let directory = std::path::absolute(kustomization.directory())
        .map_err(|error| KustomizeError::Search(name_of(kustomization.directory()), error))?;
    let mut kubectl = tokio::process::Command::new("kubectl");
    kubectl.arg("kustomize").arg(directory).stdin(Stdio::null()).kill_on_drop(true);
    let output = kubectl.output().await.map_err(KustomizeError::Kubectl)?;
    if output.status.success() {
        return Ok(Ok(Source::Rendered(output.stdout)));
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    // Deprecation warnings come first, as comments.
    let cause = errors.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join(" ");
    // Some builds of kubectl print the error as a log line.
    let cause = cause
        .split_once(r#""command failed" err="#)
        .map_or(cause.trim_start_matches("error: "), |(_, cause)| cause);
    let cause = if cause.is_empty() { output.status.to_string() } else { printable(cause).into_owned() };
    Ok(Err(format!("kubectl kustomize failed: {cause}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[rstest::rstest]
    #[case("tests", "./a/tests", true)]
    #[case("a/*.yaml", "/repo/a/b.yaml", true)]
    #[case("/repo/**/b.yaml", "/repo/a/b.yaml", true)]
    #[case("a/*.yaml", "a/b/c.yaml", false)]
    #[case("tests", "a/contests", false)]
    #[case("*patch*", "/patches/web.yaml", false)]
    fn a_pattern_matches_whole_components(#[case] pattern: &str, #[case] path: &str, #[case] excluded: bool) {
        assert_eq!(is_excluded(&[pattern.parse().unwrap()], Path::new(path)), excluded);
    }
}
