//! What was read and what was skipped.

use std::collections::{BTreeMap, BTreeSet};

use super::error::printable;
use crate::error::in_a_line;

/// Further warnings are only counted.
const SHOWN_WARNINGS: usize = 5;

/// What was read and what was skipped.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    /// Objects passed to the sink.
    pub objects: usize,
    /// Files in directories and archives that are not YAML or JSON, or are chart templates.
    pub skipped_files: usize,
    /// YAML or JSON documents that are not Kubernetes objects.
    pub skipped_documents: usize,
    /// Log sections of `kubectl cluster-info dump`.
    pub skipped_logs: usize,
    /// Messages of kubectl and Helm between objects.
    pub skipped_lines: usize,
    /// Kinds by API group.
    kinds: BTreeMap<String, BTreeSet<String>>,
    warnings: Vec<String>,
    hidden_warnings: usize,
}

impl Summary {
    /// Whether the input covers a kind: it has such an object, or a list of that kind, even an empty one.
    #[must_use]
    pub fn has(&self, group: &str, kind: &str) -> bool {
        self.kinds.get(group).is_some_and(|kinds| kinds.contains(kind))
    }

    /// Warnings and a count of everything skipped, one line each.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let counted = |(count, noun): (usize, &str)| {
            (count > 0).then(|| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }))
        };
        let skipped = [
            (self.skipped_files, "unrelated file"),
            (self.skipped_documents, "non-Kubernetes document"),
            (self.skipped_logs, "log section"),
            (self.skipped_lines, "message line"),
        ];
        let skipped: Vec<String> = skipped.into_iter().filter_map(counted).collect();
        let mut notes = self.warnings.clone();
        notes.extend(counted((self.hidden_warnings, "more warning")));
        if !skipped.is_empty() {
            notes.push(format!("skipped {}", skipped.join(", ")));
        }
        notes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    pub(super) fn cover(&mut self, group: &str, kind: &str) {
        if !self.has(group, kind) {
            self.kinds.entry(group.to_owned()).or_default().insert(kind.to_owned());
        }
    }

    pub(super) fn warn(&mut self, file: &str, line: usize, warning: &str) {
        if self.warnings.len() < SHOWN_WARNINGS {
            self.warnings.push(format!("{file}:{line}: {}", in_a_line(&printable(warning))));
        } else {
            self.hidden_warnings += 1;
        }
    }
}
