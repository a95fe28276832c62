//! A piece of input, and its conversion to JSON objects. Pieces are independent, so all cores convert them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde::de::IgnoredAny;
use serde_json::Value;

use super::error::{Problem, without_position};
use super::head::Head;
use super::summary::Unread;
use super::{block, library, limits, locate};

const REDACTED: &str = "***HIDDEN***";

/// A file, an archive member or a response.
#[derive(Debug, Default)]
pub(super) struct Origin {
    /// Printable; empty for a response.
    pub(super) name: String,
    /// Whether the file was found in a directory or archive, so it may have nothing to do with Kubernetes.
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
    /// The fields of a list other than its items.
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
    /// The next document is followed by another document that starts on this line, with no `---` between them.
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
    /// Bytes that aliases have added. The limit covers the whole input, since small documents add up.
    expanded: AtomicUsize,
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
                let has = |word: &str| memchr::memmem::find(&text.bytes, word.as_bytes()).is_some();
                // Match these names only as keys. They are also ordinary words, which occur in the comments of a tsconfig.json.
                let has_key = |key: &str| has(&format!("{key}:")) || has(&format!("\"{key}\""));
                let resembles_object =
                    has("apiVersion") || (has_key("metadata") && (has_key("kind") || has_key("namespace")));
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

    /// `None` if the text is JSON already. An error comes with the number of lines above it.
    fn to_json(&self, role: &Role, text: &Text) -> Result<Option<Vec<u8>>, (usize, Problem)> {
        match role {
            Role::Damaged(problem) => Err((0, problem.clone())),
            _ if !text.is_json => self.yaml_to_json(&text.bytes).map(Some),
            // Items are the bulk of a dump, and the sink parses those that it needs.
            Role::Item(_) => Ok(None),
            _ => match serde_json::from_slice::<IgnoredAny>(&text.bytes) {
                Ok(_) => Ok(None),
                Err(error) => {
                    let problem = Problem::Json(without_position(&error));
                    match report_comment_instead(&text.bytes, error.line().saturating_sub(1), problem) {
                        // YAML would take the comment for a part of the next key.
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
        if let Some(json) = block::to_json(text) {
            return Ok(json);
        }
        if let Some(at) = memchr::memchr(0, bytes) {
            return Err(encoding_error(at));
        }
        let parsed = match library::parse(text) {
            // Support bundles redact without adding quotes, and a leading `*` makes an alias.
            Err(_) if text.contains(REDACTED) => library::parse(&text.replace(REDACTED, "___HIDDEN___")),
            parsed => parsed,
        };
        let json = parsed?.to_string().into_bytes();
        // Quotes and escapes alone can double the length.
        let added = json.len().saturating_sub(2 * text.len());
        if added > 0 && self.expanded.fetch_add(added, Ordering::Relaxed) + added > limits::ALIAS_BYTES {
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
/// Two thirds of kubectl's JSON is indentation, which every later parse would skip byte by byte on one thread. Line breaks are kept, so
/// that line numbers stay correct. No value changes, because a JSON string cannot span lines.
fn without_indentation(mut json: Vec<u8>) -> Vec<u8> {
    const INDENT: &[u8; 4] = b"    ";
    let (mut from, mut to) = (0, 0);
    while from < json.len() {
        while json[from..].first_chunk() == Some(INDENT) {
            from += INDENT.len();
        }
        let end = memchr::memchr(b'\n', &json[from..]).map_or(json.len(), |at| from + at + 1);
        json.copy_within(from..end, to);
        (from, to) = (end, to + end - from);
    }
    json.truncate(to);
    json
}

/// Whether JSON stays within [`limits::TREE_BYTES`] when it is parsed.
fn fits_as_tree(json: &[u8]) -> bool {
    /// Estimated sizes in bytes. `MAP` is the first node of a map. `VALUE` is one value, including spare capacity in its vector.
    const MAP: usize = 700;
    const VALUE: usize = 128;
    if json.len() < limits::TREE_BYTES / MAP {
        return true;
    }
    let (mut bytes, mut in_string, mut escaped) = (json.len(), false, false);
    for byte in json {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => in_string = !in_string,
            b'{' if !in_string => bytes = bytes.saturating_add(MAP),
            b',' | b'[' if !in_string => bytes = bytes.saturating_add(VALUE),
            _ => {}
        }
    }
    bytes <= limits::TREE_BYTES
}

/// Adds an object, or its items if it is a list that the splitters left whole.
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
