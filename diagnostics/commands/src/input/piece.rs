//! Converts pieces of input to JSON objects. A piece is one document or list item, as cut out by the JSON or YAML splitter. Pieces are
//! independent, so they are converted in parallel.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde::de::IgnoredAny;
use serde_json::Value;
use service_yaml::locate;

use super::error::{Problem, without_position};
use super::head::Head;
use super::summary::Unread;
use super::{library, limits};

const REDACTED: &str = "***HIDDEN***";

/// A file, an archive member or a response.
#[derive(Debug, Default)]
pub(super) struct Origin {
    /// The name of the file, safe to print. It is empty for a response of the API server.
    pub(super) name: String,
    /// Whether the file was found in a directory or archive. Such a file may have nothing to do with Kubernetes.
    pub(super) discovered: bool,
    /// Whether reading continues after damaged input, which is then recorded in the summary.
    pub(super) keep_going: bool,
}

/// What the splitters produce.
#[derive(Debug)]
pub(super) enum Piece {
    Text(Role, Text),
    /// Needs no conversion.
    Entry(Entry),
}

#[derive(Debug)]
pub(super) enum Role {
    Document,
    /// A list item, with its type if the list has already declared it.
    Item(Option<Head>),
    /// The text that remains of a list after its items were split off, such as its `kind` and `metadata`.
    ListEnd,
    /// Text that could not be split.
    Damaged(Problem),
}

#[derive(Debug, Default)]
pub(super) struct Text {
    pub(super) bytes: Vec<u8>,
    /// The line on which the text starts.
    pub(super) line: usize,
    pub(super) is_json: bool,
}

/// The result of converting a piece.
#[derive(Debug)]
pub(super) enum Entry {
    /// The following entries come from this origin.
    Start(Arc<Origin>),
    Document(Object),
    Item(Object),
    ListEnd(Object),
    Damaged {
        line: usize,
        problem: Problem,
        resembles_object: bool,
    },
    Warning {
        line: usize,
        message: String,
    },
    /// A `---` is missing before this line. The next entry is the document that ends there.
    MergedAt(usize),
    Unread(Unread),
    SkippedFile,
    SkippedLog,
    SkippedLine,
}

#[derive(Debug)]
pub(super) struct Object {
    pub(super) head: Head,
    pub(super) json: Vec<u8>,
    /// The text that `json` was converted from, for finding the line of a field.
    pub(super) yaml: Option<Vec<u8>>,
    pub(super) line: usize,
}

impl Object {
    fn of_value(value: &Value, line: usize) -> Self {
        let json = value.to_string().into_bytes();
        Self { head: Head::read(&json), json, yaml: None, line }
    }

    pub(super) fn text(&self) -> &[u8] {
        self.yaml.as_deref().unwrap_or(&self.json)
    }
}

impl Piece {
    /// The approximate number of bytes that the piece occupies.
    pub(super) fn size_in_bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Text(_, text) => text.bytes.len(),
                Self::Entry(Entry::Warning { message, .. }) => message.len(),
                Self::Entry(_) => 0,
            }
    }
}

/// Converts pieces.
#[derive(Debug, Default)]
pub(super) struct Converter {
    /// The number of bytes that expanding YAML aliases has added. The limit applies to the whole input, because many small documents could
    /// otherwise use a lot of memory together.
    alias_bytes: AtomicUsize,
}

impl Converter {
    pub(super) fn convert(&self, pieces: Vec<Piece>) -> Vec<Entry> {
        let mut entries = Vec::with_capacity(pieces.len());
        for piece in pieces {
            match piece {
                Piece::Entry(entry) => entries.push(entry),
                Piece::Text(role, text) => self.convert_text(role, text, &mut entries),
            }
            if matches!(entries.last(), Some(Entry::Damaged { resembles_object: true, problem, .. }) if problem.was_slow_to_reject())
            {
                // Reading stops at this entry.
                break;
            }
        }
        entries
    }

    fn convert_text(&self, role: Role, text: Text, entries: &mut Vec<Entry>) {
        let line = text.line;
        let check_tree_size = |json: Option<Vec<u8>>| {
            if fits_as_tree(json.as_ref().unwrap_or(&text.bytes)) {
                Ok(json)
            } else {
                Err((0, Problem::TreeTooLarge))
            }
        };
        let (json, yaml) = match self.to_json(&role, &text).and_then(check_tree_size) {
            Ok(Some(json)) => (json, Some(text.bytes)),
            Ok(None) => (without_indentation(text.bytes), None),
            Err((line_offset, problem)) => {
                let contains = |word: &str| memchr::memmem::find(&text.bytes, word.as_bytes()).is_some();
                // Match these names only as keys. They are also ordinary words, which occur in the comments of a tsconfig.json.
                let has_key = |key: &str| contains(&format!("{key}:")) || contains(&format!("\"{key}\""));
                let resembles_object = contains("apiVersion")
                    || (has_key("metadata") && (has_key("kind") || has_key("namespace")));
                let (line_offset, problem) = report_comment_instead(&text.bytes, line_offset, problem);
                return entries.push(Entry::Damaged { line: line + line_offset, problem, resembles_object });
            }
        };
        let object = |json: Vec<u8>, yaml| Object { head: Head::read(&json), json, yaml, line };
        match role {
            Role::Item(Some(head)) => entries.push(Entry::Item(Object { head, json, yaml, line })),
            Role::Item(None) => flatten(object(json, yaml), Entry::Item, entries),
            Role::ListEnd => entries.push(Entry::ListEnd(object(json, yaml))),
            Role::Document | Role::Damaged(_) => flatten(object(json, yaml), Entry::Document, entries),
        }
    }

    /// Converts the text to JSON, or returns `None` if it is JSON already. An error includes its zero-based line in the text.
    fn to_json(&self, role: &Role, text: &Text) -> Result<Option<Vec<u8>>, (usize, Problem)> {
        match role {
            Role::Damaged(problem) => Err((0, problem.clone())),
            _ if !text.is_json => self.yaml_to_json(&text.bytes).map(Some),
            // List items make up most of the input, so their syntax is not checked here. The caller parses the items that it needs.
            Role::Item(_) => Ok(None),
            _ => match serde_json::from_slice::<IgnoredAny>(&text.bytes) {
                Ok(_) => Ok(None),
                Err(error) => {
                    let problem = Problem::Json(without_position(&error));
                    match report_comment_instead(&text.bytes, error.line().saturating_sub(1), problem) {
                        // Do not retry as YAML, which would read the comment as part of the next key.
                        comment @ (_, Problem::Comment) => Err(comment),
                        // Flow-style YAML can start like JSON.
                        other => self.yaml_to_json(&text.bytes).map(Some).map_err(|_| other),
                    }
                }
            },
        }
    }

    fn yaml_to_json(&self, bytes: &[u8]) -> Result<Vec<u8>, (usize, Problem)> {
        let encoding_error =
            |at: usize| (memchr::memchr_iter(b'\n', &bytes[..at]).count(), Problem::Encoding);
        let text = std::str::from_utf8(bytes).map_err(|error| encoding_error(error.valid_up_to()))?;
        if let Some(at) = memchr::memchr(0, bytes) {
            return Err(encoding_error(at));
        }
        let parsed = match library::parse(text) {
            // Support bundles replace secrets with an unquoted `***HIDDEN***`, which YAML reads as an alias because of the leading `*`.
            Err(_) if text.contains(REDACTED) => library::parse(&text.replace(REDACTED, "___HIDDEN___")),
            parsed => parsed,
        };
        let json = serde_json::to_vec(&parsed?).unwrap_or_default();
        // Quotes and escapes alone can double the length, so only further growth is attributed to aliases.
        let added = json.len().saturating_sub(2 * text.len());
        if added > 0 && self.alias_bytes.fetch_add(added, Ordering::Relaxed) + added > limits::ALIAS_BYTES {
            return Err((0, Problem::Aliases));
        }
        Ok(json)
    }
}

/// If there is a `//` or `/*` comment on or above the line of a syntax error, reports the comment instead of the error.
///
/// JSON configuration files for editors often have such comments. Lines count from 0.
pub(super) fn report_comment_instead(text: &[u8], line: usize, problem: Problem) -> (usize, Problem) {
    if !matches!(problem, Problem::Json(_) | Problem::Yaml(_)) {
        return (line, problem);
    }
    let text = String::from_utf8_lossy(text);
    let is_json = text.trim_start().starts_with(['{', '[']);
    let opens_comment = |word: &str| word.starts_with("//") || word.starts_with("/*");
    // In YAML, `//` and `/*` can be part of a value, so they count as a comment only at the start of a line.
    let has_comment = |text_line: &str| {
        let mut outside_strings =
            text_line.split('"').step_by(2).flat_map(|part| part.split([' ', '\t', ',', '{', '[']));
        opens_comment(text_line) || (is_json && outside_strings.any(opens_comment))
    };
    text.lines().take(line + 1).position(has_comment).map_or((line, problem), |line| (line, Problem::Comment))
}

/// Removes the indentation from JSON.
///
/// Two thirds of kubectl's JSON is indentation. The later steps run on one thread, and would have to skip it byte by byte. Line breaks are
/// kept, so that line numbers stay correct. String values are not affected, because a JSON string cannot span lines.
fn without_indentation(mut json: Vec<u8>) -> Vec<u8> {
    const INDENT: &[u8; 4] = b"    ";
    let (mut read_at, mut write_at) = (0, 0);
    while read_at < json.len() {
        while json[read_at..].first_chunk() == Some(INDENT) {
            read_at += INDENT.len();
        }
        let end = memchr::memchr(b'\n', &json[read_at..]).map_or(json.len(), |at| read_at + at + 1);
        json.copy_within(read_at..end, write_at);
        (read_at, write_at) = (end, write_at + end - read_at);
    }
    json.truncate(write_at);
    json
}

/// Whether JSON stays within [`limits::TREE_BYTES`] when it is parsed.
fn fits_as_tree(json: &[u8]) -> bool {
    /// Estimated sizes. `MAP_BYTES` is the first node of a map. `VALUE_BYTES` is one value, including spare capacity in its vector.
    const MAP_BYTES: usize = 700;
    const VALUE_BYTES: usize = 128;
    if json.len() < limits::TREE_BYTES / MAP_BYTES {
        return true;
    }
    let (mut bytes, mut in_string, mut escaped) = (json.len(), false, false);
    for byte in json {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => in_string = !in_string,
            b'{' if !in_string => bytes = bytes.saturating_add(MAP_BYTES),
            b',' | b'[' if !in_string => bytes = bytes.saturating_add(VALUE_BYTES),
            _ => {}
        }
    }
    bytes <= limits::TREE_BYTES
}

/// Adds `object` to `entries`. If the object is a list that was not split into pieces, its items are added instead.
fn flatten(object: Object, entry: fn(Object) -> Entry, entries: &mut Vec<Entry>) {
    if object.json == b"null" {
        return;
    }
    let field = if object.json.starts_with(b"[") { "" } else { "items" };
    if !field.is_empty() && !object.head.kind.ends_with("List") {
        return entries.push(entry(object));
    }
    let mut list: Value = serde_json::from_slice(&object.json).unwrap_or_default();
    let items = match if field.is_empty() { Some(list.take()) } else { list.get_mut(field).map(Value::take) }
    {
        Some(Value::Array(items)) => items,
        Some(Value::Null) => Vec::new(),
        _ => return entries.push(entry(object)),
    };
    let lines = locate::lines_above_elements(&String::from_utf8_lossy(object.text()), field);
    for (index, item) in items.into_iter().enumerate().filter(|(_, item)| item.is_object()) {
        let line = object.line + lines.get(index).copied().unwrap_or_default();
        flatten(Object::of_value(&item, line), Entry::Item, entries);
    }
    entries.push(Entry::ListEnd(Object::of_value(&list, object.line)));
}
