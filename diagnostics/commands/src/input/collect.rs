//! The last step of reading input. It decides whether each document is a Kubernetes object, is unrelated or is damaged, and passes the
//! objects to the caller's callback (the sink) in input order.

use std::sync::Arc;

use serde::Deserialize;
use serde::de::IgnoredAny;
use service_yaml::locate;

use super::error::{DumpError, Problem, without_position};
use super::limits;
use super::piece::{Entry, Object, Origin, report_comment_instead};
use super::summary::{Summary, Unread};

/// Objects of these kinds are assumed to be `v1` if they lack an `apiVersion`.
const CORE_KINDS: [&str; 5] = ["Service", "Pod", "Node", "Endpoints", "Event"];

/// One object and where it came from.
#[derive(Debug, Clone, Copy)]
pub struct Item<'a> {
    /// The API group; empty for the core group.
    pub group: &'a str,
    /// The API version without the group.
    pub version: &'a str,
    /// The kind.
    pub kind: &'a str,
    /// The object. An item of a typed list may lack `apiVersion` and `kind`.
    pub json: &'a [u8],
    /// The file, safe to print: `web.yaml`, `<stdin>` or `bundle.tgz:pods.json`. Empty for an API server.
    pub file: &'a str,
    /// The line on which the object starts, from 1.
    pub line: usize,
    text: &'a [u8],
    merged_at: Option<usize>,
}

impl Item<'_> {
    /// If the `---` after this object is missing, returns the line on which the next object starts. kubectl would merge the two objects.
    #[must_use]
    pub fn merged_at(&self) -> Option<usize> {
        self.merged_at
    }

    /// The line of a field such as `spec.ports[0].port`, or of its closest ancestor. Parses the object again.
    #[must_use]
    pub fn line_of(&self, field: &str) -> usize {
        self.line + locate::lines_above(&String::from_utf8_lossy(self.text), field)
    }
}

/// An [`Item`] that owns its data, so that it can be kept after reading has finished.
#[derive(Debug, Clone)]
pub struct OwnedItem {
    group: String,
    version: String,
    kind: String,
    json: Vec<u8>,
    file: String,
    line: usize,
    text: Vec<u8>,
    merged_at: Option<usize>,
}

impl From<Item<'_>> for OwnedItem {
    fn from(item: Item<'_>) -> Self {
        Self {
            group: item.group.to_owned(),
            version: item.version.to_owned(),
            kind: item.kind.to_owned(),
            json: item.json.to_vec(),
            file: item.file.to_owned(),
            line: item.line,
            text: item.text.to_vec(),
            merged_at: item.merged_at,
        }
    }
}

impl OwnedItem {
    /// The item as it was read.
    #[must_use]
    pub(crate) fn as_item(&self) -> Item<'_> {
        let Self { group, version, kind, json, file, line, text, merged_at } = self;
        Item { group, version, kind, json, file, line: *line, text, merged_at: *merged_at }
    }
}

/// Receives objects. An error from deserializing [`Item::json`] is reported with its file, line and field.
pub type Sink<'a> = dyn FnMut(Item<'_>) -> Result<(), serde_json::Error> + 'a;

/// The fields that reveal whether a document is meant to be a Kubernetes object.
#[derive(Debug, Default, Deserialize)]
struct Outline {
    metadata: Option<Metadata>,
    spec: Option<IgnoredAny>,
}

#[derive(Debug, Default, Deserialize)]
struct Metadata {
    name: Option<String>,
    #[serde(rename = "continue")]
    next_page: Option<String>,
}

/// Whether the kind is certainly a typo: it is not a capitalized name, or it is a core kind with the wrong capitalization or API group.
/// Returns `false` if the group contains a dot, because the object may then be a custom resource.
fn is_misspelled(group: &str, kind: &str) -> bool {
    let resembles = |core: &&str| core.eq_ignore_ascii_case(kind) && (*core != kind || !group.is_empty());
    let is_name =
        kind.starts_with(char::is_uppercase) && kind.bytes().all(|byte| byte.is_ascii_alphanumeric());
    !group.contains('.') && (!is_name || CORE_KINDS.iter().any(resembles))
}

/// Rewords serde's error for a number or boolean in place of a string. YAML reads `1.0` as 1, and `yes` as true.
fn missing_quotes_message(text: &[u8], field: &str, error: &str) -> Option<String> {
    if !error.ends_with("`, expected a string") {
        return None;
    }
    let written = locate::scalar_at(&String::from_utf8_lossy(text), field)?;
    Some(format!(
        "{field}: expected a string, but {written} is not a string; put it in quotes: \"{written}\""
    ))
}

fn metadata(json: &[u8]) -> Metadata {
    serde_json::from_slice::<Outline>(json).unwrap_or_default().metadata.unwrap_or_default()
}

#[derive(Debug, Default)]
pub(super) struct Collector {
    pub(super) summary: Summary,
    /// The continue token of the last list.
    pub(super) next_page: Option<String>,
    origin: Arc<Origin>,
    /// Items whose type is not known yet. They are held until the end of their list, where kubectl prints the list's `kind`.
    untyped: Vec<Object>,
    untyped_bytes: usize,
    /// Whether a Kubernetes object has been found in the current list.
    has_items: bool,
    merged_at: Option<usize>,
}

impl Collector {
    pub(super) fn process(&mut self, entry: Entry, sink: &mut Sink<'_>) -> Result<(), DumpError> {
        let was_slow_to_reject =
            matches!(&entry, Entry::Damaged { problem, .. } if problem.was_slow_to_reject());
        match self.process_strictly(entry, sink) {
            Err(error) if self.origin.keep_going && !was_slow_to_reject => {
                self.summary.unread.push(Unread::of_error(error)?);
            }
            outcome => outcome?,
        }
        Ok(())
    }

    /// Like `process`, but returns every error, even with `keep_going`.
    fn process_strictly(&mut self, entry: Entry, sink: &mut Sink<'_>) -> Result<(), DumpError> {
        match entry {
            Entry::Start(origin) => {
                *self = Self { origin, summary: std::mem::take(&mut self.summary), ..Self::default() }
            }
            Entry::Item(item) if item.head.is_complete() => {
                self.has_items = true;
                self.emit(&item, sink)?;
            }
            Entry::Item(mut item) => {
                item.json.shrink_to_fit();
                self.untyped_bytes += size_of::<Object>() + item.json.len();
                if self.untyped_bytes > limits::UNTYPED_BYTES {
                    (self.untyped, self.untyped_bytes) = (Vec::new(), 0);
                    return Err(Problem::Untyped.at(&self.origin.name, item.line));
                }
                self.untyped.push(Object { yaml: None, ..item });
            }
            Entry::Document(object) => {
                if !self.emit_if_object(&object, sink)? {
                    self.summary.skipped_documents += 1;
                }
            }
            Entry::ListEnd(list) => self.end_list(&list, sink)?,
            Entry::Damaged { line, problem, resembles_object } => {
                if resembles_object || self.has_items || !self.origin.discovered {
                    return Err(problem.at(&self.origin.name, line));
                }
                self.summary.skipped_documents += 1;
            }
            Entry::Warning { line, message } => self.summary.warn(&self.origin.name, line, &message),
            Entry::MergedAt(line) => {
                self.merged_at = Some(line);
                self.summary.warn(
                    &self.origin.name,
                    line,
                    "missing `---` between objects; kubectl would merge them",
                );
            }
            Entry::Unread(unread) => self.summary.unread.push(unread),
            Entry::SkippedFile => self.summary.skipped_files += 1,
            Entry::SkippedLog => self.summary.skipped_logs += 1,
            Entry::SkippedLine => self.summary.skipped_lines += 1,
        }
        Ok(())
    }

    fn end_list(&mut self, list: &Object, sink: &mut Sink<'_>) -> Result<(), DumpError> {
        if list.yaml.is_some() && list.head.kind.is_empty() && !list.head.api_version.is_empty() {
            // A YAML list has no closing bracket. Only the `kind`, which kubectl prints after the items, shows that the list is complete.
            return Err(Problem::Truncated.at(&self.origin.name, list.line));
        }
        let item_head = list.head.of_items();
        if let Some(head) = &item_head {
            self.summary.record_kind(head.group_version().0, &head.kind);
        }
        let mut is_unrelated = !std::mem::take(&mut self.has_items) && list.head.kind.is_empty();
        self.untyped_bytes = 0;
        for mut item in std::mem::take(&mut self.untyped) {
            item.head = item_head.clone().unwrap_or(item.head);
            if list.head.kind == "List" && item.head.kind.is_empty() {
                self.outline(&item)?;
                return Err(Problem::Missing("kind").at(&self.origin.name, item.line));
            }
            is_unrelated |= !self.emit_if_object(&item, sink)?;
        }
        self.summary.skipped_documents += usize::from(is_unrelated);
        self.next_page = metadata(&list.json).next_page.filter(|token| !token.is_empty());
        if self.next_page.is_some() {
            self.summary.warn(
                &self.origin.name,
                list.line,
                "the list is incomplete: it has a continue token",
            );
        }
        Ok(())
    }

    /// Passes a document to the sink if it is a Kubernetes object. Returns whether the document was passed on.
    fn emit_if_object(&mut self, object: &Object, sink: &mut Sink<'_>) -> Result<bool, DumpError> {
        let head = &object.head;
        if !head.is_complete() {
            let Outline { metadata, spec } = self.outline(object)?;
            let has_type = !head.kind.is_empty() || !head.api_version.is_empty();
            // The test is stricter for files that were found in a directory or archive, because many of them are not manifests. For
            // example, Helm's Chart.yaml has an apiVersion, and values.yaml may have a kind.
            let is_object = if self.origin.discovered {
                has_type && metadata.is_some()
            } else {
                has_type || metadata.is_some() || spec.is_some()
            };
            if !is_object {
                return Ok(false);
            }
            let missing = Problem::Missing(if head.kind.is_empty() { "kind" } else { "apiVersion" });
            if !CORE_KINDS.contains(&head.kind.as_str()) {
                return Err(missing.at(&self.origin.name, object.line));
            }
            self.summary.warn(
                &self.origin.name,
                object.line,
                &format!("{missing}, which kubectl requires; assuming v1"),
            );
        }
        self.emit(object, sink).map(|()| true)
    }

    fn outline(&self, object: &Object) -> Result<Outline, DumpError> {
        match serde_json::from_slice(&object.json) {
            Err(error) if error.is_syntax() => Err(self.syntax_error(object, &error)),
            outline => Ok(outline.unwrap_or_default()),
        }
    }

    fn syntax_error(&self, object: &Object, error: &serde_json::Error) -> DumpError {
        let (line_offset, problem) = report_comment_instead(
            &object.json,
            error.line().saturating_sub(1),
            Problem::Json(without_position(error)),
        );
        problem.at(&self.origin.name, object.line + line_offset)
    }

    /// Passes an object to the sink. If the sink fails, the error gets the file, line and field of the failure.
    fn emit(&mut self, object: &Object, sink: &mut Sink<'_>) -> Result<(), DumpError> {
        let Object { head, json, line, .. } = object;
        let (group, version) = head.group_version();
        self.summary.objects += 1;
        let file = &self.origin.name;
        if !self.summary.has(group, &head.kind) {
            self.summary.record_kind(group, &head.kind);
            if is_misspelled(group, &head.kind) {
                self.summary.warn(
                    file,
                    *line,
                    &format!("ignoring unknown kind {:?} in version {:?}", head.kind, head.api_version),
                );
            }
        }
        let item = Item {
            group,
            version,
            kind: &head.kind,
            json,
            file,
            line: *line,
            text: object.text(),
            merged_at: self.merged_at.take(),
        };
        sink(item).map_err(|error| {
            if let Err(error) = serde_json::from_slice::<IgnoredAny>(json) {
                return self.syntax_error(object, &error);
            }
            let (field, cause) = (locate::field_of(json, &error), without_position(&error));
            let reason = if field.is_empty() { cause } else { format!("{field}: {cause}") };
            // An error without a position may start with the path of its field.
            let field = reason.split(": ").next().unwrap_or_default();
            let line = item.line_of(field);
            let reason = missing_quotes_message(object.text(), field, &reason).unwrap_or(reason);
            let name = metadata(json).name.unwrap_or_default();
            Problem::Object { kind: head.kind.clone(), name, reason }.at(file, line)
        })
    }
}
