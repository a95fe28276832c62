//! What was read and what was skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use service_client::error::single_line;
use service_client::terminal::printable;

use super::error::DumpError;

/// The number of warnings that are shown. Further warnings are only counted.
const SHOWN_WARNINGS: usize = 5;

/// Input that may define objects, but was not read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unread {
    /// The file, safe to print.
    pub file: String,
    /// The line, from 1.
    pub line: Option<usize>,
    /// Why the input was not read, and what to do about it.
    pub message: String,
    /// The category of the problem.
    pub cause: UnreadCause,
}

/// Why input was not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnreadCause {
    /// The file or document is damaged or cannot be opened.
    Error,
    /// The templates of a chart must be rendered first.
    Chart,
    /// A kustomization must be rendered first.
    Kustomization,
}

impl Unread {
    pub(super) fn chart(file: String) -> Self {
        let message = "skipped the templates of this chart; render them with `helm template`".to_owned();
        Self { file, line: None, message, cause: UnreadCause::Chart }
    }

    pub(super) fn kustomization(file: String) -> Self {
        let message =
            "skipped this kustomization; use `check -k`, or render it with `kubectl kustomize`".to_owned();
        Self { file, line: None, message, cause: UnreadCause::Kustomization }
    }

    /// Converts an error about one file. Any other error is returned unchanged as `Err`.
    pub(super) fn of_error(error: DumpError) -> Result<Self, DumpError> {
        let (file, line, message) = match error {
            DumpError::Text { file, line, reason } => (file, Some(line), reason),
            DumpError::Read { file, source } => (file, None, single_line(&source.to_string())),
            other => return Err(other),
        };
        Ok(Self { file, line, message, cause: UnreadCause::Error })
    }
}

impl fmt::Display for Unread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = self.line.map_or_default(|line| format!(":{line}"));
        write!(f, "{}{line}: {}", self.file, self.message)
    }
}

/// What was read and what was skipped.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    /// Objects that were passed to the caller.
    pub objects: usize,
    /// Files that were found in a directory or archive and skipped, such as chart templates and files that are neither YAML nor JSON.
    pub skipped_files: usize,
    /// YAML or JSON documents that are not Kubernetes objects.
    pub skipped_documents: usize,
    /// Log sections of `kubectl cluster-info dump`.
    pub skipped_logs: usize,
    /// Messages of kubectl and Helm between objects.
    pub skipped_lines: usize,
    /// The charts and kustomizations that were not read. With [`super::Options::keep_going`], damaged input is listed here too.
    pub unread: Vec<Unread>,
    /// Kinds by API group.
    kinds: BTreeMap<String, BTreeSet<String>>,
    warnings: Vec<String>,
    hidden_warnings: usize,
}

impl Summary {
    /// Whether the input has an object or a list of this kind. An empty list counts.
    #[must_use]
    pub fn has(&self, group: &str, kind: &str) -> bool {
        self.kinds.get(group).is_some_and(|kinds| kinds.contains(kind))
    }

    /// Returns the warnings about incomplete or incorrect input, one line each.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.iter().cloned().chain(format_count((self.hidden_warnings, "more warning"))).collect()
    }

    /// Warnings, unread input and a count of everything skipped, one line each.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let skipped = [
            (self.unread.len().saturating_sub(SHOWN_WARNINGS), "more unread path"),
            (self.skipped_files, "unrelated file"),
            (self.skipped_documents, "non-Kubernetes document"),
            (self.skipped_logs, "log section"),
            (self.skipped_lines, "message line"),
        ];
        let skipped: Vec<String> = skipped.into_iter().filter_map(format_count).collect();
        let mut notes = self.warnings();
        notes.extend(self.unread.iter().take(SHOWN_WARNINGS).map(ToString::to_string));
        if !skipped.is_empty() {
            notes.push(format!("skipped {}", skipped.join(", ")));
        }
        notes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    pub(super) fn record_kind(&mut self, group: &str, kind: &str) {
        if !self.has(group, kind) {
            self.kinds.entry(group.to_owned()).or_default().insert(kind.to_owned());
        }
    }

    pub(super) fn warn(&mut self, file: &str, line: usize, warning: &str) {
        if self.warnings.len() < SHOWN_WARNINGS {
            self.warnings.push(format!("{file}:{line}: {}", single_line(&printable(warning))));
        } else {
            self.hidden_warnings += 1;
        }
    }
}

fn format_count((count, noun): (usize, &str)) -> Option<String> {
    (count > 0).then(|| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }))
}
