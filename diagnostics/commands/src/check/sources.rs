//! Reads the manifests of `check`: files, and kustomizations through `kubectl kustomize`.

use std::collections::{BTreeSet, HashSet};
use std::path::{Path, PathBuf};

use crate::input::{self, DumpError, Item, Kustomization, Options, OwnedItem, Sink, Summary, UnreadCause};
use service_client::objects::ObjectKind;
use service_findings::explain::{Snapshot, Subject};
use service_findings::input::{Input, Layout, Set};

use super::CheckError;
use super::kustomize::{self, KustomizeError, printable_path};
use crate::check::args::CheckArgs;
use crate::explain::load;
use crate::progress::Progress;

/// A path that was not checked.
pub(super) struct Unread {
    pub(crate) file: String,
    pub(crate) line: Option<usize>,
    pub(crate) message: String,
    /// Whether the unread path fails the run. This is false for a Helm chart, because `-f` can never read charts.
    pub(crate) is_failure: bool,
    /// Whether the path was skipped because no kustomization uses it. Its objects would not be deployed, so the input is still complete.
    is_unused: bool,
}

/// Objects that are checked together.
pub(super) enum Batch {
    /// All objects of `-f`, as they were read.
    Whole(Box<Input>),
    /// A subset of the objects, together with the other objects that they refer to.
    Part(Box<Set>),
}

/// The objects of `-f` and `-k`.
pub(super) struct Sources<'a> {
    args: &'a CheckArgs,
    /// The namespace for manifests that do not specify a namespace.
    namespace: &'a str,
    /// Divides the objects into the sets that are checked separately.
    layout: Layout,
    /// The objects, in the order in which they were added to the layout. A cluster dump is checked as a whole, so its objects are not kept.
    objects: Vec<OwnedItem>,
    /// The files of the kustomizations that were rendered.
    rendered: HashSet<String>,
    pub(crate) unread: Vec<Unread>,
}

impl<'a> Sources<'a> {
    pub(super) fn new(args: &'a CheckArgs, namespace: &'a str) -> Self {
        Self {
            args,
            namespace,
            layout: Layout::default(),
            objects: Vec::new(),
            rendered: HashSet::new(),
            unread: Vec::new(),
        }
    }

    /// Reads all files and kustomizations, resolves the references between their objects, and returns the batches to check.
    pub(super) async fn read(&mut self) -> Result<Vec<Batch>, CheckError> {
        let found = kustomize::find(self.args, &|path| is_excluded(&self.args.exclude, path))?;
        let whole = Batch::Whole(Box::new(self.read_files(&found.all)?));
        let mut batches = Vec::new();
        let whole = if self.layout.is_dump() {
            batches.push(whole);
            self.layout = Layout::default();
            self.objects.clear();
            None
        } else {
            Some(whole)
        };
        for kustomization in &found.top_level {
            self.read_kustomization(kustomization).await?;
        }
        for component in found.unused_components() {
            self.record_unused_path(printable_path(component.file()), "no kustomization uses this component");
        }
        let has_namespace_flag = self.args.namespace.is_some();
        let sets = std::mem::take(&mut self.layout).sets(self.namespace, has_namespace_flag);
        match whole {
            Some(whole) if self.rendered.is_empty() && sets.iter().all(Set::is_plain) => batches.push(whole),
            _ => batches.extend(sets.into_iter().map(Box::new).map(Batch::Part)),
        }
        Ok(batches)
    }

    pub(super) fn is_rendered(&self, file: &str) -> bool {
        self.rendered.contains(file)
    }

    /// Builds the input for a batch, and records in it which paths were not read.
    pub(super) fn input(&self, batch: Batch) -> Input {
        let mut input = match batch {
            Batch::Whole(input) => *input,
            Batch::Part(set) => {
                let mut input = self.new_input();
                let items: Vec<&OwnedItem> =
                    set.objects().iter().map(|position| &self.objects[*position]).collect();
                input.arrange(*set);
                for item in items {
                    // The error can be ignored. Each of these objects was already added to another input without an error.
                    let _ = self.add(&mut input, item.as_item());
                }
                if !self.args.from_server {
                    load::record_covered_kinds(&mut input, &Summary::default());
                    // Treat the list of Services as complete even if it is empty, so that routes to missing Services are reported.
                    input.snapshot().mark_known(ObjectKind::Services);
                }
                input
            }
        };
        if let Some(unread) = self.unread.iter().find(|unread| !unread.is_unused) {
            input.mark_path_unread(&unread.file);
        }
        for damaged in self.unread.iter().filter(|unread| unread.line.is_some()) {
            input.mark_manifest_unparsable(&damaged.file);
        }
        input
    }

    fn new_input(&self) -> Input {
        let is_live = self.args.from_server || !self.args.has_manifests();
        let snapshot = if is_live { Snapshot::of_server(Subject::All) } else { Snapshot::new(Subject::All) };
        let mut input = Input::new(snapshot, self.namespace);
        if !is_live && self.args.namespace.is_none() {
            input.assume_namespace();
        }
        input
    }

    fn add(&self, input: &mut Input, item: Item<'_>) -> Result<(), serde_json::Error> {
        load::with_location(item, &mut |object| {
            if self.args.from_server { input.add_change(object) } else { input.add(object) }
        })
    }

    fn add_to_layout(&mut self, item: Item<'_>, is_rendered: bool) -> Result<(), serde_json::Error> {
        if self.layout.is_dump() {
            return Ok(());
        }
        self.objects.push(item.into());
        load::with_location(item, &mut |object| {
            self.layout.add(object, is_rendered);
            Ok(())
        })
    }

    fn record_unused_path(&mut self, file: String, message: &str) {
        self.unread.push(Unread {
            file,
            line: None,
            message: message.to_owned(),
            is_failure: false,
            is_unused: true,
        });
    }

    /// Reads the files of `-f`, except those that a kustomization uses.
    fn read_files(&mut self, kustomizations: &[Kustomization]) -> Result<Input, DumpError> {
        let args = self.args;
        let canonical = |path: &Path| path.canonicalize().ok();
        let used: HashSet<PathBuf> = kustomizations.iter().flat_map(Kustomization::files).collect();
        let folders: HashSet<PathBuf> =
            kustomizations.iter().filter_map(|kustomization| canonical(kustomization.directory())).collect();
        let transforming_folders = kustomizations.iter().filter(|kustomization| !kustomization.is_plain());
        let transforming_folders: HashSet<PathBuf> =
            transforming_folders.filter_map(|kustomization| canonical(kustomization.directory())).collect();
        let is_in = |paths: &HashSet<PathBuf>, path: &Path| {
            !paths.is_empty() && canonical(path).is_some_and(|path| paths.contains(&path))
        };
        let is_excluded_or_used = |path: &Path| is_excluded(&args.exclude, path) || is_in(&used, path);
        let is_rendered = |path: &Path| is_in(&folders, path);
        let options =
            Options { is_excluded: &is_excluded_or_used, is_rendered: &is_rendered, keep_going: true };

        let mut input = self.new_input();
        let mut unlisted = BTreeSet::new();
        let progress = Progress::new("objects read");
        let sink: &mut Sink<'_> = &mut |item| {
            progress.add(1);
            // Skip a file that lies in a kustomization's folder but is not listed there. The file may be a disabled patch, and its objects
            // would lack the namespace and labels that the kustomization adds.
            let folder = Path::new(item.file).ancestors().skip(1).find(|folder| !folder.ends_with("patches"));
            if folder.is_some_and(|folder| is_in(&transforming_folders, folder)) {
                unlisted.insert(item.file.to_owned());
                return Ok(());
            }
            self.add(&mut input, item)?;
            self.add_to_layout(item, false)
        };
        let read = input::read_with(&args.filename, options, sink);
        drop(progress);
        let summary = match read {
            Err(DumpError::Empty { .. }) if args.allow_empty || !args.kustomize.is_empty() => {
                Summary::default()
            }
            read => read?,
        };
        print_warnings(&summary);
        if !args.from_server && args.has_manifests() {
            load::record_covered_kinds(&mut input, &summary);
        }
        self.unread.extend(summary.unread.into_iter().map(|unread| Unread {
            is_failure: unread.cause != UnreadCause::Chart,
            is_unused: false,
            file: unread.file,
            line: unread.line,
            message: unread.message,
        }));
        for file in unlisted {
            self.record_unused_path(
                file,
                "the kustomization in its folder does not use it; pass --exclude if that is intended",
            );
        }
        Ok(input)
    }

    /// Removes the charts in these directories from the list of unread paths. `-f` skipped these charts, but `-k` has since rendered them.
    fn forget_charts(&mut self, charts: &HashSet<PathBuf>) {
        self.unread.retain(|unread| {
            let path = Path::new(&unread.file).canonicalize().unwrap_or_default();
            !path.ancestors().any(|folder| charts.contains(folder))
        });
    }

    async fn read_kustomization(&mut self, kustomization: &Kustomization) -> Result<(), KustomizeError> {
        let file = printable_path(kustomization.file());
        let read = kustomize::render(kustomization, self.args.enable_helm).await?.and_then(|yaml| {
            let mut input = self.new_input();
            let mut items = Vec::new();
            let summary = input::read_bytes(&file, &yaml, &mut |item| {
                items.push(OwnedItem::from(item));
                self.add(&mut input, item)
            });
            match summary {
                Ok(summary) => print_warnings(&summary),
                Err(DumpError::Empty { .. }) => {}
                Err(DumpError::Text { reason, .. }) => return Err(format!("in its output: {reason}")),
                Err(error) => return Err(error.to_string()),
            }
            Ok(items)
        });
        match read {
            Ok(items) => {
                for item in &items {
                    let _ = self.add_to_layout(item.as_item(), true);
                }
                self.rendered.insert(file);
                if self.args.enable_helm {
                    self.forget_charts(&kustomize::rendered_charts(kustomization));
                }
            }
            Err(message) => {
                self.unread.push(Unread { file, line: None, message, is_failure: true, is_unused: false });
            }
        }
        Ok(())
    }
}

/// Prints the warnings about an input.
fn print_warnings(summary: &Summary) {
    for warning in summary.warnings() {
        eprintln!("note: {warning}");
    }
    tracing::info!(summary.objects, summary.skipped_files, summary.skipped_documents, "read the input");
}

/// Whether any of the patterns matches the end of a path. Only whole path components are compared.
fn is_excluded(patterns: &[glob::Pattern], path: &Path) -> bool {
    let options = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::new() };
    let mut endings =
        path.ancestors().skip(1).filter_map(|start| path.strip_prefix(start).ok()).chain([path]);
    endings.any(|ending| patterns.iter().any(|pattern| pattern.matches_path_with(ending, options)))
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
    fn an_exclude_pattern_matches_only_whole_path_components(
        #[case] pattern: &str,
        #[case] path: &str,
        #[case] excluded: bool,
    ) {
        assert_eq!(is_excluded(&[pattern.parse().unwrap()], Path::new(path)), excluded);
    }
}
