//! Counts the entries that `logs` reads, and explains at the end why its output may be empty or incomplete.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use jiff::{SignedDuration, Timestamp};
use service_history::logs::Entry;

use crate::logs::args::LogsArgs;

/// The maximum number of controllers that a hint names.
const HINTED_CONTROLLERS: usize = 20;
/// The threads of one process can log slightly out of order. A note about the order is printed only if time goes back by more than this.
const TOLERATED_DISORDER: SignedDuration = SignedDuration::from_secs(1);
/// The placeholders that journalctl prints instead of a long or coloured message.
const JOURNAL_PLACEHOLDERS: [&str; 3] = [r#""MESSAGE":null"#, r#""MESSAGE" : null"#, " blob data]"];
const FORMATS: &str = "expected this program's log in the format text, json or logfmt, either alone or within \
    the output of journalctl, a CRI runtime, Docker, kubectl logs, stern or grep";

#[derive(Debug, Default)]
pub(super) struct Summary<'a> {
    pub(super) read: u64,
    /// The number of repeated lines about starts, stops and failures that were not printed.
    pub(super) omitted_interruptions: u64,
    unrecognized: u64,
    omitted_by_journal: u64,
    /// For each file that is not empty, whether any of its lines was recognized.
    files: BTreeMap<&'a Path, bool>,
    last_match: Option<Timestamp>,
    out_of_order: bool,
    has_long_line: bool,
    controllers: BTreeSet<String>,
}

impl<'a> Summary<'a> {
    pub(super) fn count(&mut self, file: &'a Path, entry: &Entry, is_match: bool) {
        if entry.as_ref().is_err_and(|record| record.is_continuation) {
            self.has_long_line = true;
            return;
        }
        self.read += 1;
        *self.files.entry(file).or_default() |= entry.is_ok();
        match entry {
            Ok(line) if is_match => {
                let previous = self.last_match.replace(line.time);
                self.out_of_order |=
                    previous.is_some_and(|time| time.duration_since(line.time) > TOLERATED_DISORDER);
            }
            Ok(line) => {
                if self.last_match.is_none() && self.controllers.len() < HINTED_CONTROLLERS {
                    self.controllers.extend(line.field("controller").map(str::to_owned));
                }
            }
            Err(record) => {
                self.unrecognized += 1;
                let text = String::from_utf8_lossy(&record.bytes);
                self.omitted_by_journal +=
                    u64::from(JOURNAL_PLACEHOLDERS.iter().any(|mark| text.contains(mark)));
            }
        }
    }

    /// Returns the notes about the input, for standard error. `has_subject` is true if the flags select an object, a namespace, a
    /// controller or a reconcile ID. In that case, unrecognized lines were skipped.
    pub(super) fn notes(&self, has_subject: bool) -> Vec<String> {
        let mut notes = Vec::new();
        if self.read == 0 {
            notes.push(format!("warning: the input is empty; {FORMATS}; a script reads a cluster or the lab with --from-cluster"));
        }
        let unrecognized_files: Vec<String> = self
            .files
            .iter()
            .filter(|(_, recognized)| !**recognized)
            .map(|(file, _)| display_name(file))
            .collect();
        if !unrecognized_files.is_empty() {
            notes
                .push(format!("warning: recognized no line of {}; {FORMATS}", unrecognized_files.join(", ")));
        }
        if self.omitted_by_journal > 0 {
            let count = self.omitted_by_journal;
            notes.push(format!("warning: journalctl omitted {count} of the messages; run it with --all"));
        }
        if self.has_long_line {
            notes.push("note: a line exceeds the limit of 1 MiB, and was read in pieces".to_owned());
        }
        if self.unrecognized == self.read {
            return notes;
        }
        if self.unrecognized > 0 {
            let action = if has_subject { "skipped" } else { "passed through" };
            let noun = if self.unrecognized == 1 { "line" } else { "lines" };
            notes.push(format!("note: {action} {} unrecognized {noun} of {}", self.unrecognized, self.read));
        }
        if self.out_of_order {
            notes.push(
                "note: an input is not in time order; to merge logs, give each as a separate file".to_owned(),
            );
        }
        if self.omitted_interruptions > 0 {
            let count = self.omitted_interruptions;
            notes.push(format!(
                "note: omitted {count} of the lines about restarts and failures; see --level warn"
            ));
        }
        notes
    }

    /// The note for a log that was recognized but has no matching line.
    pub(super) fn no_match_note(&self, args: &LogsArgs) -> Option<String> {
        (self.last_match.is_none() && self.unrecognized < self.read)
            .then(|| format!("note: no lines matched ({} read){}", self.read, self.hint(args)))
    }

    fn hint(&self, args: &LogsArgs) -> String {
        let has_namespace =
            args.object.as_ref().is_some_and(|object| object.namespace.is_some() && !object.has_kind());
        if args.controller.is_some() && !self.controllers.is_empty() {
            let controllers: Vec<&str> = self.controllers.iter().map(String::as_str).collect();
            format!("; controllers in this log: {}", controllers.join(", "))
        } else if has_namespace && args.namespace.is_none() {
            "; give the name alone to search all namespaces".to_owned()
        } else if args.object.as_ref().is_some_and(|object| object.address().is_some()) {
            "; a cluster IP is only in the log of the component that allocated or recorded it".to_owned()
        } else {
            String::new()
        }
    }
}

fn display_name(file: &Path) -> String {
    if file == Path::new("-") { "standard input".to_owned() } else { file.display().to_string() }
}
